"""Invented applications, with the settings that Helm charts commonly have. Each is a function of its random generator."""

import random
from typing import Any

Object = dict[str, Any]

WORDS = """account admin alert analytics api archive asset audit auth batch billing booking broker bucket cache campaign cart catalog chat checkout
claim client collector config consumer content coupon crawler customer dashboard database delivery device dispatch document edge email engine export
feature feed fleet forecast fraud frontend gateway geo graph history identity image import index ingest inventory invoice journal kafka ledger
license loader locale loyalty market media merchant message metric mobile model monitor notify offer order partner payment payroll planner policy
portal postgres price profile proxy queue quota ranking rating redis refund region render report review risk router schema search session shipping
signup socket stock storage stream supplier support survey sync tax tenant ticket token tracking upload vault video wallet webhook worker""".split()  # noqa: SIM905 - as a list, 100 words fill a page
SETTINGS = ["URL", "HOST", "PORT", "TIMEOUT", "ENABLED", "ID", "KEY", "NAME", "LIMIT", "RETRIES", "PATH", "MODE"]


def words(rng: random.Random, count: int = 2, separator: str = "-") -> str:
    return separator.join(rng.sample(WORDS, count))


def version(rng: random.Random) -> str:
    return f"{rng.randrange(5)}.{rng.randrange(40)}.{rng.randrange(20)}"


def image(rng: random.Random, name: str) -> str:
    return f"images.example.com/{rng.choice(WORDS)}/{name}:{rng.choice([version(rng), rng.randbytes(20).hex()])}"


def variable(rng: random.Random) -> Object:
    texts = ["true", "false", str(rng.randrange(10_000)), words(rng), rng.randbytes(12).hex(), f"/var/{words(rng, 2, '/')}",
             f"http://{words(rng)}.{rng.choice(WORDS)}.svc.cluster.local:{rng.randrange(3000, 9999)}"]
    sources = [{"secretKeyRef": {"name": words(rng), "key": words(rng)}}, {"configMapKeyRef": {"name": words(rng), "key": words(rng)}},
               {"fieldRef": {"fieldPath": rng.choice(["metadata.name", "status.podIP", "spec.nodeName"])}}]
    value: Object = {"value": rng.choice(texts)} if rng.random() < 0.75 else {"valueFrom": rng.choice(sources)}
    return {"name": f"{words(rng, 2, '_').upper()}_{rng.choice(SETTINGS)}", **value}


def some(rng: random.Random, settings: Object) -> Object:
    return {name: value for name, value in settings.items() if rng.random() < 0.5}


def container(rng: random.Random, name: str, volumes: list[str]) -> Object:
    port = rng.randrange(3000, 9999)
    probe = {"httpGet": {"path": rng.choice(["/healthz", "/ready", f"/{name}/health"]), "port": port}, "periodSeconds": rng.randrange(5, 30)}
    return {
        "name": name, "image": image(rng, name), "ports": [{"containerPort": port}],
        "env": [variable(rng) for _ in range(int(rng.expovariate(1 / 8)))],
        "resources": {"requests": {"cpu": f"{rng.randrange(1, 20) * 25}m", "memory": f"{rng.randrange(1, 16) * 64}Mi"}, "limits": {"memory": f"{rng.randrange(1, 5)}Gi"}},
        "volumeMounts": [{"name": volume, "mountPath": f"/etc/{volume}"} for volume in volumes],
        **some(rng, {
            "args": [f"--{words(rng)}={rng.choice(WORDS)}" for _ in range(rng.randrange(1, 7))], "readinessProbe": probe, "livenessProbe": probe,
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}, "runAsUser": rng.randrange(1000, 65535)},
        }),
    }


def deployment(rng: random.Random) -> Object:
    name = words(rng, rng.choice([2, 3]))
    selector = {"app.kubernetes.io/name": name}
    labels = selector | some(rng, {"app.kubernetes.io/version": version(rng), "app.kubernetes.io/component": rng.choice(WORDS),
                                   "app.kubernetes.io/managed-by": "Helm", "helm.sh/chart": f"{name}-{version(rng)}", "team": words(rng)})
    annotations = some(rng, {"checksum/config": rng.randbytes(32).hex(), "prometheus.io/scrape": "true", "example.com/commit": rng.randbytes(20).hex()})
    volumes = [words(rng) for _ in range(rng.randrange(4))]
    sources: list[Object] = [{"emptyDir": {}}, {"configMap": {"name": words(rng)}}, {"secret": {"secretName": words(rng)}}]
    spread = {"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": {"matchLabels": selector}}
    pod = {
        "containers": [container(rng, each, volumes) for each in [name, *rng.sample(WORDS, rng.choice([0, 0, 0, 0, 1, 1, 2]))]],
        "volumes": [{"name": volume, **rng.choice(sources)} for volume in volumes],
        **some(rng, {"topologySpreadConstraints": [spread], "nodeSelector": {"kubernetes.io/os": "linux"}, "imagePullSecrets": [{"name": words(rng)}]}),
    }
    template = {"metadata": {"labels": labels, "annotations": annotations}, "spec": pod}
    spec = {"replicas": rng.choice([1, 1, 2, 2, 3, 3, 8]), "selector": {"matchLabels": selector}, "template": template}
    return {"metadata": {"name": name, "labels": labels}, "spec": spec}


def service(deployment: Object) -> Object:
    return {"metadata": deployment["metadata"], "spec": {"selector": deployment["spec"]["selector"]["matchLabels"], "ports": [{"port": 80}]}}
