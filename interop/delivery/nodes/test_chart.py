"""The commands of the manual's Helm pages, with Helm, a kubelet, and the packaged chart and image."""

import json
import os
import pathlib
import re
import shlex
import shutil
import subprocess

from authority import issue
from clusters import ETCD, REFERENCE, WORK, Cluster, eventually, ports
from images import REGISTRY
from machines import HERE, PROGRAMS, ROOT, TIMEOUT, step
from releases import BLOCKS, LOWER_REQUESTS, UPGRADE, Release

VOTERS = ["kv-0", "kv-1", "kv-2"]
PATCH = "kubectl patch statefulset kv --patch"


def test_every_block_is_followed():
    assert set(re.findall(r'\.(?:follow|text)\("([\w-]+)"', pathlib.Path(__file__).read_text())) == set(BLOCKS)


def test_growth():
    with Release() as release:
        release.follow("install")
        assert "unrecognized" not in release.sh("kubectl logs kv-0")
        with release.writer() as writer:
            release.refuses(f"{UPGRADE} --set peerTls.secretName=peer", "peerTls cannot be turned on")
            release.refuses(f"{UPGRADE} --set replicas=1", "may still count kv-1, kv-2")
            release.refuses(release.text("survivor"), "3 of 3 pods are ready")
            release.refuses(release.text("after-survivor"), "no survivor is set")
            release.refuses(f"{UPGRADE} --set replicas=2,podAnnotations.any=change", "may still count kv-2")
            release.sh(f"{UPGRADE} --set replicas=1 --set acceptOutage=2 --dry-run=server")
            release.follow("learners")
            before = release.processes()
            release.follow("volumes")
            release.follow("proxies")
            release.follow("replica")
            assert set(writer.acknowledged) <= release.numbers("kv-replica")
            release.wait_for("kubectl exec kv-0 -- etcdctl --endpoints kv-proxy:2379 put through proxy")
            release.follow("grow")
            release.wait("kv-3")
            assert len(release.voters()) == 4
            release.follow("shrink")
            assert release.processes() == before and len(release.voters()) == 3
            assert release.sh("kubectl get statefulset kv -o jsonpath={..requests.storage}") == "16Gi"


def test_lost_volumes():
    with Release() as release:
        release.follow("install")
        with release.writer() as writer:
            before = release.voters()
            release.lose("kv-0")
            release.refuses(f"{UPGRADE} --set podAnnotations.any=change", "not ready (kv-0)")
            release.sh(UPGRADE)
            release.wait("kv-0")
            release.sh(f"{UPGRADE} --set autoRepair=data")
            release.follow("replace")
            eventually("the new member votes", lambda: "kv-2" in release.voters(), TIMEOUT, 2)
            assert set(release.voters().items()) & set(before.items()) == {("kv-1", before["kv-1"])}
            release.lose("kv-1")
            release.wait_for("kubectl logs kv-1 | grep 'has run before'")
            release.follow("replace", ("kv-2", "kv-1"))
            release.wait(*VOTERS)
            assert release.voters()["kv-1"] != before["kv-1"]
        release.sh(f"{UPGRADE} --set autoRepair=full")
        # The read waits until the survivor has all writes.
        release.ctl("get 0", "kv-2")
        release.lose("kv-0", "kv-1")
        release.follow("survivor")
        assert set(writer.acknowledged) <= release.numbers()
        for values in ["survivor=", "survivor=,maintenance=true"]:
            release.refuses(f"{UPGRADE} --set {values}", "kv-0, kv-1 would start on old volumes")
        release.refuses(f"{UPGRADE} --set survivor=kv-0", "1 of 1 pods are ready")
        release.wait_until_gone("kv-0", "kv-1")
        release.follow("after-survivor")
        for pod in ["kv-0", "kv-1"]:
            release.follow("add-again", ("kv-0", pod))
        revision = json.loads(release.sh("helm history kv -o json"))[-1]["revision"]
        release.refuses("helm rollback kv", "This revision forces a new cluster")
        release.sh(f"helm rollback kv {revision} --wait")
        assert sorted(release.voters()) == VOTERS
        for pod in VOTERS:
            assert set(writer.acknowledged) <= release.numbers(f"{pod}.kv-peers")


def test_majority_on_dead_nodes():
    with Release() as release:
        release.follow("install")
        release.ctl("put old value", "kv-2")
        node = release.move_to_dead_node("kv-0", "kv-1")
        # As in Kubernetes 1.35.0, the controller does not replace the pod that is not ready.
        release.sh(f"{PATCH} 'spec: {{updateStrategy: {{type: OnDelete, rollingUpdate: null}}}}'")
        release.follow("survivor")
        release.ctl("put new value", "kv-2")
        release.refuses(release.text("after-survivor"), f"kv-0 on {node}; kv-1 on {node}")
        release.follow("dead-node", ("NODE", node))
        assert release.sh("kubectl get pvc").count("Bound") == 3

        before = release.processes()
        for rollback in [
            "helm rollback kv",
            "helm rollback kv 1 --no-hooks --force-conflicts",
            # As Helm 3 does. The patch is relative to the rollback that has just failed.
            "helm rollback kv 1 --server-side=false",
            "helm template kv packaging/chart/quorate -f kv.yaml | kubectl apply -f -",
        ]:
            release.refuses(rollback, "updates to statefulset spec")
        assert release.sh("kubectl get pod -o name") == "pod/kv-2\n"
        assert release.processes() == before

        release.follow("survivor")
        release.follow("after-survivor")
        for pod in ["kv-0", "kv-1"]:
            release.follow("add-again", ("kv-0", pod))
            assert release.ctl("get '' --prefix", pod) == "new\nvalue\nold\nvalue\n"


def test_emergency_after_a_failed_upgrade():
    """Needs only Helm and the API server, so no node takes the pods."""
    with Release() as release:
        release.sh("helm install kv packaging/chart/quorate --set nodeSelector.pool=none")
        release.wait_for("kubectl get pvc data-kv-2")
        release.refuses(f"{UPGRADE} --set image.tag=later --wait --timeout 1s", "UPGRADE FAILED")
        for block in ["survivor", "maintenance"]:
            release.refuses(release.text(block), "replace the image quorate:later")
        survivor = f"{UPGRADE} --set survivor=kv-2,initialClusterState=existing,image.tag=later"
        release.sh(survivor)
        release.sh(PATCH + " 'spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}}'")
        release.refuses(survivor.replace("kv-2", "kv-1"), "would delete all volumes")


def test_rendered_emergencies():
    with Release() as release:
        for values in ["maintenance=true", "survivor=kv-2,initialClusterState=existing"]:
            chart = f"packaging/chart/quorate --set {values}"
            release.sh(f"""helm lint --strict --kube-version 1.34.3 {chart}
                helm template kv {chart} | kubectl apply --dry-run=server -f -""")
        # An installation has no StatefulSet yet, and still gets the hook.
        release.sh("helm install kv packaging/chart/quorate --set maintenance=true,replicas=0")
        release.refuses("helm rollback kv 1", "This revision stops all members")


def test_survivor_whose_claim_is_being_deleted():
    with Release() as release:
        release.follow("install")
        release.sh("kubectl delete pvc/data-kv-2 --wait=false")
        release.lose("kv-0", "kv-1")
        release.refuses(release.text("survivor"), "the volume claim of kv-2 is being deleted")


def test_claim_of_the_survivor_is_deleted_later():
    with Release() as release:
        release.follow("install")
        release.lose("kv-0", "kv-1")
        release.follow("survivor")
        release.wait_until_gone("kv-0", "kv-1")
        release.sh("kubectl delete pvc/data-kv-2 --wait=false")
        before = release.processes()
        assert release.attempt(release.text("after-survivor")).returncode != 0
        release.refuses(release.text("survivor"), "the volume claim of kv-2 is being deleted")
        release.sh("kubectl get pvc data-kv-0 data-kv-1")
        assert release.processes() == before


def test_backup():
    [port] = ports(1)
    (WORK / "store/bucket").mkdir(parents=True)
    (WORK / "s3.env").write_text("AWS_ACCESS_KEY_ID=dummy\nAWS_SECRET_ACCESS_KEY=dummy-secret\n")
    settings = {"MINIO_ROOT_USER": "dummy", "MINIO_ROOT_PASSWORD": "dummy-secret", "MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "HOME": WORK}
    subprocess.Popen([REFERENCE / "../minio/bin/minio", "server", "--quiet", f"--address=10.0.0.1:{port}", "store"], env=settings)
    query = f"region=eu-west-1&endpoint=http://10.0.0.1:{port}"
    url = f"'s3://bucket/kv?{query}'"
    with Release() as release:
        release.follow("install")
        release.follow("backup", ("region=eu-west-1", query))
        release.sh("kubectl rollout status statefulset/kv")
        for command in ["put key wanted", "del key", "put other later", "compact 4"]:
            release.ctl(command)
        latest = f"kubectl exec kv-0 -- etcdutl backup list {url} | grep -Po 'latest: \\K.*@(?=4)'"
        release.wait_for(latest)
        release.ctl(f"revert key --to-revision 2 --backup-url {url} --apply")
        assert release.ctl("get key") == "key\nwanted\n"
        release.sh(f"""kubectl exec kv-0 -- etcdutl backup verify {url}
            kubectl create job verify --from cronjob/kv-verify; kubectl wait --for=condition=Complete job/verify --timeout 3m""")
        point = ("CHAIN@REVISION", release.sh(latest.replace("(?=4)", "")).strip() + "2")
        release.refuses(f"{UPGRADE} --set backup.restore={point[1]}", "would restore nothing")
        release.sh("helm get values kv --output yaml >kv.yaml; helm uninstall kv --wait")
        release.refuses(release.text("restore", point), "would restore nothing")
        release.sh("helm install kv packaging/chart/quorate -f kv.yaml")
        release.follow("uninstall")
        release.follow("restore", point)
        assert [release.ctl("get '' --prefix", pod) for pod in VOTERS] == ["key\nwanted\n"] * 3


def test_snapshot_of_etcd_with_tls():
    source = Cluster("etcd", 1)
    source.start(ETCD)
    source.ctl("put", "key", "of etcd")
    source.ctl("snapshot", "save", WORK / "snapshot.db")
    source.stop()
    with Release() as release:
        peers = f"DNS:*.kv-peers.{release.namespace}.svc"
        for secret in ["clients", "peers"]:
            release.sh(f"kubectl create secret generic {secret} --from-file {issue(secret, secret, f'{peers},{peers}.cluster.local')}")
        with open("kv.yaml", "a") as values:
            values.write("tls: {secretName: clients, clientCertAuth: true}\npeerTls: {secretName: peers}\n")
        release.follow("snapshot", ("tr , ' '", "cut -d , -f 1"))
        # Pasted again for the other pods.
        release.sh("set +e\n" + release.text("snapshot"))
        release.follow("start")
        release.follow("maintenance")
        release.refuses(f"{UPGRADE} --set peerTls.secretName=", "peerTls cannot be turned on or off")
        release.follow("start")
        release.refuses("helm rollback kv", "This revision stops all members")
        for pod in VOTERS:
            assert release.ctl("get key " + release.text("tls-flags", ("kv-0", pod))) == "key\nof etcd\n"


def test_closed_cluster():
    with Release() as release:
        release.follow("peer-secret")
        release.follow("install-closed")
        # A login takes long on a busy machine.
        root = release.text("root-flags").strip() + " --dial-timeout=30s --command-timeout=30s"
        release.adaptations = [("etcdctl", f"etcdctl {root}"), ("http:", "https:")]
        release.ctl("put key value")
        # Members refuse a change in their first seconds.
        release.wait_for(release.text("grow"))
        release.wait("kv-3")
        release.follow("shrink")
        release.lose("kv-0", "kv-1")
        release.follow("survivor")
        release.wait_until_gone("kv-0", "kv-1")
        release.follow("after-survivor")
        release.follow("add-again")
        for pod in ["kv-0", "kv-2"]:
            assert release.ctl("get key", pod) == "key\nvalue\n"
            release.refuses(f"kubectl exec {pod} -- etcdctl get key", "user name is empty")


def install_bitnami_stand_in(release, password):
    """With etcd 3.5, as most releases of that chart have, if another suite has built it."""
    etcd = next(REFERENCE.glob("etcd-3.5"), REFERENCE / "etcd")
    busybox = next(PROGRAMS.glob("runtime/**/bin/busybox"))
    programs = {"etcd": etcd, "etcdctl": REFERENCE / "etcdctl", "cat": busybox, "rm": busybox}
    (WORK / "bin").mkdir()
    for name, program in programs.items():
        shutil.copy(program, WORK / "bin" / name)
    (WORK / "old.json").write_text(json.dumps({"programs": f"{WORK}/bin", "password": password}))
    release.sh(f"helm install old {HERE}/bitnami-stand-in -f old.json --wait")
    step(f"the old release runs {etcd.name}")


def test_move_from_bitnami():
    password = "two words&$more"
    root, app = shlex.quote(f"root:{password}"), "--user app:own"
    with Release() as release:
        install_bitnami_stand_in(release, password)
        lease = release.ctl("lease grant 9000", "old-etcd-0").split()[1]
        for command in [
            "put /app/key first", f"put /app/key second --lease {lease}", f"user add {root}",
            "user add app:own", "role add app", "user grant-role app app",
            "role grant-permission app readwrite /app/ --prefix", "auth enable",
        ]:
            release.ctl(command, "old-etcd-0")
        release.follow("peer-secret")
        release.sh("echo 'peerTls: {secretName: kv-peers}' >>kv.yaml")
        # The user's one shell.
        keep = "test $? = 0; { declare -f; declare -p password saved; } >shell\n"
        resume = ". ./shell\n"
        release.sh(release.text("bitnami-password") + release.text("bitnami-save") + keep)
        release.follow("bitnami-restore")
        release.follow("start")

        switch = resume + release.text("bitnami-switch")
        release.ctl(f"{app} put /app/late write", "old-etcd-0")
        release.refuses(switch, "has revision 3, the old cluster 4")
        release.sh(resume + release.text("bitnami-save") + keep)
        release.refuses(switch, "has revision 4, the old cluster 4, the new cluster 3")
        release.follow("uninstall")
        release.follow("bitnami-restore")
        release.follow("start")
        release.sh(switch)

        client = "kubectl exec kv-0 -- etcdctl --endpoints old-etcd:2379"
        release.wait_for(f"{client} {app} put /app/new value")
        values = f"{app} get /app/ --prefix --print-value-only"
        assert release.ctl(values) == "second\nwrite\nvalue\n"
        assert release.ctl(f"{values} --rev 2") == "first\n"
        leased = release.ctl(f"lease timetolive {lease} --keys " + release.text("root-flags"))
        assert "/app/key" in leased
        release.refuses(f"{client} {app} get /other", "permission denied")
        release.refuses(f"{client} get /app/key", "user name is empty")


def install_former(release):
    """The chart of the last release, with its binary if $FORMER names it."""
    chart = f"{os.environ['LATEST']}:packaging/chart/quorate"
    release.sh(f"""mkdir former; git -c 'safe.directory=*' -C {ROOT} archive {chart} | tar -x -C former
        {LOWER_REQUESTS} former/values.yaml
        helm install kv former --wait --set image.repository={REGISTRY}/quorate,image.tag=former""")


def test_upgrade_and_rollbacks():
    with Release() as release:
        install_former(release)
        before = release.voters()
        with release.writer():
            release.follow("upgrade")
            release.follow("rollback")
            release.sh("helm rollback kv 1 --wait; kubectl rollout status statefulset/kv")
        assert release.voters() == before
