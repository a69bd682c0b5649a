"""azure.py URL ACCOUNT KEY CONTAINER make|list: creates a container, or prints the names of its blobs.

Signs requests with Microsoft's Shared Key scheme directly, because the client library needs a hundred packages.
"""

import base64
import hashlib
import hmac
import sys
import urllib.request
import xml.etree.ElementTree as xml
from email.utils import formatdate

url, account, key, container, what = sys.argv[1:]
method, query = ("PUT", {"restype": "container"})
if what == "list":
    method, query = ("GET", {"comp": "list", "restype": "container"})
headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2021-08-06"}
kind = "text/plain"
signed = [method, "", "", "", "", kind] + [""] * 6 + [f"{name}:{value}" for name, value in sorted(headers.items())]
# The account appears twice: it is also in the URL path, because it is not part of the host name here.
signed += [f"/{account}/{account}/{container}"] + [f"{name}:{value}" for name, value in sorted(query.items())]
digest = hmac.new(base64.b64decode(key), "\n".join(signed).encode(), hashlib.sha256).digest()
headers["Content-Type"] = kind
headers["Authorization"] = f"SharedKey {account}:{base64.b64encode(digest).decode()}"
target = f"{url}/{container}?" + "&".join(f"{name}={value}" for name, value in query.items())
data = b"" if method == "PUT" else None
with urllib.request.urlopen(urllib.request.Request(target, data, headers, method=method)) as answer:
    body = answer.read()
if what == "list":
    for name in xml.fromstring(body.decode("utf-8-sig")).iter("Name"):
        print(name.text)
