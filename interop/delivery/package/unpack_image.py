"""Unpacks one architecture's file system of a container image as an engine does: from the archive's index down, with every digest checked."""

import hashlib
import io
import json
import sys
import tarfile

archive, folder, architecture = sys.argv[1:]
with tarfile.open(archive) as image:

    def blob(descriptor):
        content = image.extractfile("./blobs/" + descriptor["digest"].replace(":", "/")).read()
        assert len(content) == descriptor["size"], descriptor
        assert "sha256:" + hashlib.sha256(content).hexdigest() == descriptor["digest"], descriptor
        return content

    (root,) = json.load(image.extractfile("./index.json"))["manifests"]
    wanted = {"architecture": architecture, "os": "linux"}
    (found,) = [each for each in json.loads(blob(root))["manifests"] if each["platform"] == wanted]
    manifest = json.loads(blob(found))
    config = json.loads(blob(manifest["config"]))
    assert config["architecture"] == architecture and config["config"]["Cmd"] == ["/usr/local/bin/etcd"], config
    for number, layer in enumerate(manifest["layers"]):
        with tarfile.open(fileobj=io.BytesIO(blob(layer))) as files:
            # The default filter would drop the modes of directories, which an engine keeps.
            files.extractall(folder, filter="fully_trusted")
    # Docker's older store finds the same image in its own way.
    for each in json.load(image.extractfile("./manifest.json")):
        image.getmember("./" + each["Config"])
        assert each["RepoTags"] and all(image.getmember("./" + layer) for layer in each["Layers"])
