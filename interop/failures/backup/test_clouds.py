"""Rules of the clouds that MinIO and Azurite do not have, on mocks that follow the providers' documentation."""

import base64
import datetime
import hashlib
import json
import os
import urllib.parse

from authority import issue
from backups import FAST, backed_up, backup, key_file, put_all, refused, settle
from buckets import Bucket, serve
from clusters import OURS, WORK, Cluster, eventually, metric, run
from servers import s3_url

VALUES = {"login": ["sas", "secret", "workload"]}


def works(url):
    cluster = backed_up(url)
    put_all(cluster, ["key"])
    settle(cluster)
    assert backup("restore", url, "--output=restored.db")["revision"] == 2
    return cluster


def test_a_bucket_with_object_lock_gets_checksums():
    def refusal(request):
        checksum = base64.b64encode(hashlib.sha256(request.body).digest()).decode()
        return 400 if request.method == "PUT" and request.headers["x-amz-checksum-sha256"] != checksum else None

    bucket = Bucket(refusal)
    works(s3_url(bucket.endpoint))
    assert bucket.refusals == 1


def test_a_server_that_knows_no_checksums_gets_none():
    bucket = Bucket(lambda request: 400 if "x-amz-checksum-sha256" in request.headers else None)
    works(s3_url(bucket.endpoint))
    assert bucket.refusals == 0


def test_virtual_hosted_requests_name_the_bucket_in_the_host():
    bucket = Bucket(lambda request: None if request.headers["Host"].startswith("bucket.store.test") and "bucket" not in request.path else 403)
    assert "need a host name" in refused("utl", "backup", "list", s3_url(f"{bucket.endpoint}&addressing=virtual"))
    # As a proxy, the mock needs no name server.
    os.environ.update(HTTP_PROXY=bucket.endpoint, NO_PROXY="127.0.0.1")
    works(s3_url("http://store.test&addressing=virtual"))
    os.environ["AWS_VIRTUAL_HOSTED_STYLE_REQUEST"] = "true"
    for endpoint in ["http://store.test", "http://bucket.store.test"]:
        assert backup("list", s3_url(endpoint))["latest"]


def test_pod_identity_is_a_login():
    def agent(request):
        expiration = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(hours=6)).isoformat()
        credentials = {"AccessKeyId": "pod", "SecretAccessKey": "dummy", "Token": "session", "Expiration": expiration}
        return 200 if request.headers["Authorization"] == "projected" else 401, json.dumps(credentials).encode()

    (WORK / "token").write_text("projected")
    os.environ.update(AWS_CONTAINER_CREDENTIALS_FULL_URI=f"{serve(agent)}/v1/credentials", AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=f"{WORK}/token")
    bucket = Bucket(lambda request: None if "Credential=pod/" in request.headers["Authorization"] and request.headers["x-amz-security-token"] == "session" else 403)
    works(f"s3://bucket/prod?endpoint={bucket.endpoint}")


def test_a_web_identity_is_a_login():
    def sts(request):
        fields = "<AccessKeyId>web</AccessKeyId><SecretAccessKey>dummy</SecretAccessKey><SessionToken>session</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration>"
        result = f"<AssumeRoleWithWebIdentityResult><Credentials>{fields}</Credentials></AssumeRoleWithWebIdentityResult>"
        is_valid = (request.query["WebIdentityToken"], request.query["RoleArn"]) == ("projected", "role")
        return 200 if is_valid else 403, f"<AssumeRoleWithWebIdentityResponse>{result}</AssumeRoleWithWebIdentityResponse>".encode()

    certificate = issue("sts", "ca", "IP:127.0.0.1")
    (WORK / "token").write_text("projected")
    os.environ.update(AWS_ENDPOINT_URL_STS=serve(sts, certificate), AWS_ROLE_ARN="role", AWS_WEB_IDENTITY_TOKEN_FILE=f"{WORK}/token")
    bucket = Bucket(lambda request: None if "Credential=web/" in request.headers["Authorization"] else 403)
    works(f"s3://bucket/prod?endpoint={bucket.endpoint}&cacert={certificate}/ca.crt")


def test_azure_without_an_account_key(login):
    def entra(request):
        form = dict(urllib.parse.parse_qsl(request.body.decode()))
        proof = form["client_secret" if login == "secret" else "client_assertion"]
        is_valid = request.path.endswith("/tenant/oauth2/v2.0/token") and (form["client_id"], proof) == ("client", "proof")
        return 200 if is_valid else 401, b'{"access_token": "granted", "expires_in": 3600}'

    bucket = Bucket(lambda request: None if request.query.get("sig") == "a+b=" or request.headers["Authorization"] == "Bearer granted" else 403)
    (WORK / "token").write_text("proof")
    application = {"AZURE_CLIENT_ID": "client", "AZURE_TENANT_ID": "tenant", "AZURE_AUTHORITY_HOST": f"{serve(entra)}/"}
    os.environ.update({
        "sas": {"AZURE_STORAGE_SAS_TOKEN": "?sv=2022-11-02&sig=a%2Bb%3D"},
        "secret": application | {"AZURE_CLIENT_SECRET": "proof"},
        "workload": application | {"AZURE_FEDERATED_TOKEN_FILE": f"{WORK}/token"},
    }[login], AZURE_STORAGE_ACCOUNT_NAME="account")
    works(f"az://bucket/prod?endpoint={bucket.endpoint}")


def test_a_federated_identity_of_google_is_exchanged_and_renewed():
    subjects = []

    def google(request):
        if request.path.endswith(":generateAccessToken"):
            is_valid = request.headers["Authorization"] == "Bearer federated" and json.loads(request.body)["scope"]
            return 200 if is_valid else 403, b'{"accessToken": "impersonated"}'
        form = dict(urllib.parse.parse_qsl(request.body.decode()))
        subjects.append(form.pop("subject_token"))
        if subjects[-1] == "expired" or form != {
            "grant_type": "urn:ietf:params:oauth:grant-type:token-exchange", "requested_token_type": "urn:ietf:params:oauth:token-type:access_token",
            "scope": "https://www.googleapis.com/auth/cloud-platform", "audience": account["audience"], "subject_token_type": account["subject_token_type"],
        }:
            return 400, b'{"error": "invalid_grant", "error_description": "the token is stale"}'
        return 200, json.dumps({"access_token": "federated", "expires_in": 16 if subjects[-1] == "second" else 2}).encode()

    def configure(token, **fields):
        (WORK / "token").write_text(token)
        (WORK / "account.json").write_text("\ufeff" + json.dumps(account | fields))

    service, accepted = serve(google), ["Bearer federated"]
    account = {"type": "external_account", "audience": "//iam.googleapis.com/projects/1", "token_url": f"{service}/v1/token",
               "subject_token_type": "urn:ietf:params:oauth:token-type:jwt", "credential_source": {"file": f"{WORK}/token"}}
    configure("first+token\r\n")
    os.environ["GOOGLE_APPLICATION_CREDENTIALS"] = f"{WORK}/account.json"
    url = f"gs://bucket/prod?endpoint={Bucket(lambda request: None if request.headers['Authorization'] in accepted else 401).endpoint}"
    cluster = works(url)
    configure("second")
    eventually("the new token is used", lambda: settle(cluster) or subjects[-1] == "second")
    assert subjects[0] == "first+token"
    configure("expired")
    eventually("an upload after a failed renewal", lambda: settle(cluster) or subjects[-1] == "expired")
    assert "its token is still valid" in cluster.log(0).read_text()
    cluster.stop()
    assert "the token is stale" in refused("utl", "backup", "list", url)
    configure("", credential_source={"url": service})
    assert "only those with a token file" in refused("utl", "backup", "list", url)
    accepted[0] = "Bearer impersonated"
    configure('{"id": "third"}', service_account_impersonation_url=f"{service}/v1/account:generateAccessToken",
              credential_source={"file": f"{WORK}/token", "format": {"type": "json", "subject_token_field_name": "id"}})
    assert backup("list", url)["latest"] and subjects[-1] == "third"


def test_a_member_with_a_key_that_may_not_list_still_backs_up():
    bucket = Bucket(lambda request: 403 if request.method in ("GET", "HEAD") else None)
    url, cluster, encrypted = s3_url(bucket.endpoint), Cluster("source", 1), key_file()
    # Only a bootstrap has to list.
    cluster.launch([OURS], f"--backup-url={url}")
    assert cluster.processes.pop(0).wait(30) == 1 and "start once without --backup-url" in cluster.log(0).read_text()
    cluster.start([OURS])
    cluster.stop()
    for key in ["one", "two"]:
        cluster.start([OURS], f"--backup-url={url}", FAST, encrypted)
        settle(cluster)
        put_all(cluster, [key])
        cluster.stop()
    bucket.refusal = lambda _: None
    assert backup("verify", url, encrypted)["window"]["last"]["revision"] == 3


def test_a_member_without_a_key_uploads_only_while_the_bucket_shows_no_mark():
    def may_not_read(request):
        return 403 if request.method == "HEAD" else None

    def check_refusal():
        failures = 'quorate_backup_failures_total{operation="upload"}'
        before = metric(cluster, failures)
        eventually("an upload fails", lambda: put_all(cluster, ["key"]) or metric(cluster, failures) > before)
        data = {name for name, (body, _) in list(bucket.files.items()) if body}
        eventually("further uploads fail", lambda: metric(cluster, failures) > before + 2)
        assert data == {name for name, (body, _) in list(bucket.files.items()) if body}

    bucket = Bucket(may_not_read)
    url = s3_url(bucket.endpoint)
    cluster = backed_up(url)
    bucket.files["prod/.quorate-encrypted"] = next(iter(bucket.files.values()))
    check_refusal()
    assert "uploads nothing without --backup-key-file" in cluster.log(0).read_text()
    del bucket.files["prod/.quorate-encrypted"]
    settle(cluster)

    bucket.refusal = lambda request: 403 if request.method in ("GET", "HEAD") else None
    check_refusal()
    bucket.refusal = may_not_read
    settle(cluster)
    backup("verify", url)


def test_an_emptied_bucket_gets_no_files_that_continue_nothing():
    bucket = Bucket(lambda _: None)
    cluster = backed_up(s3_url(bucket.endpoint))
    eventually("the member has listed", lambda: metric(cluster, "quorate_backup_oldest_timestamp_seconds"))
    bucket.files.clear()
    eventually("the chain ends", lambda: put_all(cluster, ["key"]) or "missing_file" in cluster.log(0).read_text())


def test_a_full_bucket_recovers_with_a_shorter_retention_although_one_file_has_a_hold():
    def refusal(request):
        is_full = sum(len(body) for body, _ in list(bucket.files.values())) > 1_500_000
        is_held = request.method == "DELETE" and "/changes/000000000001-" in request.path
        return 403 if is_held or (request.method == "PUT" and is_full) else None

    bucket = Bucket(refusal)
    url = s3_url(bucket.endpoint)
    cluster = backed_up(url, "--backup-snapshot-interval=500ms")
    put_all(cluster, ["large"], 300_000)
    eventually("the bucket is full", lambda: metric(cluster, "quorate_backup_uploads_failing"))
    cluster.stop("kill")
    cluster.start([OURS], f"--backup-url={url}")
    assert "Its uploads to the backup fail" in run(OURS, "ctl", f"--endpoints={cluster.clients[0]}", "doctor")
    cluster.stop("kill")
    cluster = backed_up(url, "--backup-retention=2s")
    eventually("the member reports the hold", lambda: metric(cluster, 'quorate_backup_problems{kind="retention"}'))
