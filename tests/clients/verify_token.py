"""Verifies a task's token as an outside service does, and prints its claims."""

import json
import ssl
import sys
from pathlib import Path
from urllib.request import urlopen

import jwt

master, ca_file, token_file, audience = sys.argv[1:]
context = ssl.create_default_context(cafile=ca_file)
with urlopen(f"https://{master}/.well-known/openid-configuration", context=context) as response:
    provider = json.load(response)
token = Path(token_file).read_text()
key = jwt.PyJWKClient(provider["jwks_uri"], ssl_context=context).get_signing_key_from_jwt(token)
claims = jwt.decode(
    token,
    key,
    algorithms=provider["id_token_signing_alg_values_supported"],
    issuer=provider["issuer"],
    audience=audience,
    options={"require": ["exp", "iat", "nbf", "sub", "jti"]},
)
print(json.dumps({**claims, "kid": key.key_id}))
