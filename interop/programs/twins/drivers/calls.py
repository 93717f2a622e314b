"""The twin runs' application that opens a connection for each put, as a script with curl does.

../applications.py describes its settings and its output.
"""

import base64
import http.client
import json
import os
import time
import urllib.request

INTERVAL = 0.75
TIMEOUT = 5
URL = f"{os.environ['ENDPOINTS']}/v3/kv/put"
BODY = json.dumps({"key": base64.b64encode(os.environb[b"KEY"]).decode()}).encode()

while True:
    try:
        with urllib.request.urlopen(URL, BODY, TIMEOUT) as response:
            response.read()
        print("ok", flush=True)
    except (OSError, http.client.HTTPException) as error:
        print(f"error {error!r}", flush=True)
    time.sleep(INTERVAL)
