"""Tokens and signatures, compared with PyJWT, `cryptography` and Python's `hmac`."""

import hmac
import json
import time
from functools import cache

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from hosting import write_files
from jwt.utils import base64url_decode, base64url_encode

ALGORITHMS = ["HS256", "RS256", "ES256", "EdDSA"]
ASYMMETRIC = ALGORITHMS[1:]
ISSUER, AUDIENCE = "https://id.example.com", "api"
MALFORMED = "the token is malformed"
WRONG_SIGNATURE = "the token's signature is wrong"
NO_KEY = "no key of the set matches the token"
SCRIPT = """
local given = kvdb.req.json
local function bytes(name) return (kvdb.hex.decode(given[name])) end
kvdb.serve({
  ["POST /sign"] = function() return {token = kvdb.jwt.sign(given.claims, given.options)} end,
  ["POST /verify"] = function()
    local claims, why = kvdb.jwt.verify(given.token, given.options)
    return {result = claims or why}
  end,
  ["POST /hmac"] = function() return {mac = kvdb.hmac(bytes("key"), bytes("message"), given.hash)} end,
  ["POST /ed25519"] = function()
    return {valid = kvdb.ed25519.verify(bytes("key"), bytes("message"), bytes("signature"))}
  end,
})
"""


class Key:
    def __init__(self, algorithm, kid):
        self.algorithm, self.kid = algorithm, kid
        self.library = jwt.get_algorithm_by_name(algorithm)
        if algorithm == "HS256":
            self.private = self.public = self.text = f"the secret of {kid}".ljust(32, ".")
        else:
            self.private = {
                "RS256": lambda: rsa.generate_private_key(65537, 2048),
                "ES256": lambda: ec.generate_private_key(ec.SECP256R1()),
                "EdDSA": ed25519.Ed25519PrivateKey.generate,
            }[algorithm]()
            self.public = self.private.public_key()
            self.text = self.public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
        # Without `alg`, as some providers publish their keys.
        self.jwk = {**self.library.to_jwk(self.public, as_dict=True), "kid": kid}

    def token(self, payload, **header):
        key = jwt.Key.load(self.private, self.algorithm)
        return jwt.encode(payload, key, self.algorithm, {"kid": self.kid, **header})

    def sign(self, message):
        return self.library.sign(message, self.library.prepare_key(self.private))


@cache
def key(algorithm, owner="provider"):
    return Key(algorithm, f"{owner}-{algorithm}")


def claims(**changes):
    """Valid claims. `None` removes one."""
    valid = {"iss": ISSUER, "aud": AUDIENCE, "sub": "Émile", "exp": int(time.time()) + 600}
    return {name: value for name, value in {**valid, **changes}.items() if value is not None}


def encode(value):
    return base64url_encode(value if isinstance(value, bytes) else json.dumps(value).encode()).decode()


def forge(header, payload, sign):
    """Makes a token that PyJWT would refuse to make."""
    message = f"{encode(header)}.{encode(payload)}"
    return f"{message}.{encode(sign(message.encode()))}"


@pytest.fixture(scope="module")
def call(new_app, tmp_path_factory):
    files = {"app.toml": 'main = "api"', "scripts/api.luau": SCRIPT}
    app = new_app().deploy(write_files(tmp_path_factory.mktemp("tokens"), files))

    def call(path, **body):
        response = app.visit("POST", path, json=body)
        assert response.status_code == 200, response.text
        return response.json()

    return call


@pytest.fixture(scope="module")
def verify(call):
    """Returns the claims, or why the token is rejected. The default key is a set with a key for each algorithm."""

    def verify(token, algorithm, **options):
        keys = {"keys": [key(own).jwk for own in ALGORITHMS]}
        defaults = {"algorithm": algorithm, "key": keys, "issuer": ISSUER, "audience": AUDIENCE}
        return call("/verify", token=token, options={**defaults, **options})["result"]

    return verify


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_tokens_of_pyjwt_are_accepted_with_each_form_of_key(verify, algorithm):
    own, payload = key(algorithm), claims(roles=[], profile={"age": 7.5, "admin": False})
    for form in (own.text, own.jwk, {"keys": [key(algorithm, "other").jwk, own.jwk]}):
        assert verify(own.token(payload), algorithm, key=form) == payload


@pytest.mark.parametrize(
    ("algorithm", "form"),
    [("HS256", None), ("EdDSA", "PKCS8")]
    + [(algorithm, form) for algorithm in ("RS256", "ES256") for form in ("PKCS8", "TraditionalOpenSSL")],
)
def test_pyjwt_accepts_our_tokens(call, algorithm, form):
    own, payload = key(algorithm), claims(exp=None, profile={"roles": ["a"]})
    secret = own.text
    if form:
        secret = own.private.private_bytes(Encoding.PEM, getattr(PrivateFormat, form), NoEncryption()).decode()
    options = {"algorithm": algorithm, "key": secret, "kid": "k1", "ttl": 300}
    token = call("/sign", claims=payload, options=options)["token"]
    public = jwt.Key.load(own.public, algorithm)
    decoded = jwt.decode(token, public, [algorithm], issuer=ISSUER, audience=AUDIENCE, leeway=60)
    assert decoded == {**payload, "iat": decoded["iat"], "exp": decoded["iat"] + 300}
    assert jwt.get_unverified_header(token) == {"alg": algorithm, "kid": "k1", "typ": "JWT"}


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_forged_signatures_are_rejected(verify, algorithm):
    own, other, payload = key(algorithm), key(algorithm, "other"), claims()
    header, body, signature = own.token(payload).split(".")
    raw = base64url_decode(signature)
    assert verify(f"{header}.{body}.{signature}", algorithm) == payload
    forgeries = {
        "altered payload": f"{header}.{encode(claims(sub='admin'))}.{signature}",
        "altered header": f"{encode({'alg': algorithm})}.{body}.{signature}",
        "empty signature": f"{header}.{body}.",
        "shortened signature": f"{header}.{body}.{encode(raw[:-1])}",
        "extended signature": f"{header}.{body}.{encode(raw + bytes(1))}",
        "signature of zeros": f"{header}.{body}.{encode(bytes(len(raw)))}",
        "another key": other.token(payload, kid=own.kid),
        "embedded key": other.token(payload, kid=own.kid, jwk=other.jwk),
        "embedded key without kid": forge({"alg": algorithm, "jwk": other.jwk}, payload, other.sign),
    }
    for options in ({}, {"key": own.text}):
        results = {name: verify(token, algorithm, **options) for name, token in forgeries.items()}
        assert results == dict.fromkeys(forgeries, WRONG_SIGNATURE)


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_a_token_cannot_choose_the_algorithm(verify, algorithm):
    for name in ("none", "None", "NONE", "", None):
        assert verify(forge({"alg": name}, claims(), lambda _: b""), algorithm) == MALFORMED, name
    # The set has the keys of these tokens too.
    for other in set(ALGORITHMS) - {algorithm}:
        assert verify(key(other).token(claims()), algorithm) == f"the token is not signed with {algorithm}"


@pytest.mark.parametrize("algorithm", ASYMMETRIC)
def test_a_public_key_is_never_used_as_an_hmac_secret(verify, algorithm):
    own = key(algorithm)
    der = own.public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    for secret in (own.text.encode(), der, base64url_decode(own.jwk.get("n") or own.jwk["x"])):
        token = forge({"alg": "HS256", "kid": own.kid}, claims(), lambda text, s=secret: hmac.digest(s, text, "sha256"))
        assert verify(token, algorithm, key=own.text) == f"the token is not signed with {algorithm}"
        assert verify(token, "HS256") == NO_KEY


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_a_key_set_yields_only_the_named_key_for_signatures(verify, algorithm):
    own, other, payload = key(algorithm), key(algorithm, "other"), claims()
    unusable = [{"kty": "future"}, {**other.jwk, "kid": own.kid, "alg": "XX999"}, "no key"]
    keys = {"keys": [*unusable, other.jwk, own.jwk]}
    assert verify(own.token(payload), algorithm, key=keys) == payload
    assert verify(jwt.encode(payload, jwt.Key.load(own.private, algorithm), algorithm), algorithm, key=keys) == payload
    assert verify(own.token(payload, kid=other.kid), algorithm, key=keys) == WRONG_SIGNATURE
    assert verify(own.token(payload, kid="unknown"), algorithm, key=keys) == NO_KEY
    for purpose in ({"use": "enc"}, {"key_ops": ["encrypt"]}, {"alg": "PS256"}):
        assert verify(own.token(payload), algorithm, key={"keys": [{**own.jwk, **purpose}]}) == NO_KEY, purpose


@pytest.mark.parametrize(
    ("claim", "values", "why"),
    [
        ("iss", ["https://other.example.com", f"{ISSUER}/", ISSUER[:-1], ""], "the token is from another issuer"),
        ("iss", [None, 7], "the token has no valid `iss`"),
        ("aud", ["other", "API", "", [], ["other"]], "the token is for another audience"),
        ("aud", [None, 7], "the token has no valid `aud`"),
        ("exp", [0, 1_000_000_000], "the token has expired"),
        ("exp", [None, "never", "99999999999", True], "the token has no valid `exp`"),
        ("nbf", [99_999_999_999], "the token is not valid yet"),
        ("nbf", ["0"], "the token has no valid `nbf`"),
    ],
)
def test_wrong_claims_are_rejected(verify, claim, values, why):
    for algorithm in ALGORITHMS:
        tokens = [forge({"alg": algorithm}, claims(**{claim: value}), key(algorithm).sign) for value in values]
        assert [verify(token, algorithm) for token in tokens] == [why] * len(values), algorithm


def test_valid_but_unusual_claims_are_accepted(verify):
    for payload in (claims(aud=["other", AUDIENCE]), claims(exp=int(time.time()) + 600.336421), claims(nbf=0)):
        assert verify(key("RS256").token(payload), "RS256") == payload
    payload = claims(iss="id.example.com")
    assert verify(key("RS256").token(payload), "RS256", issuer=[ISSUER, "id.example.com"]) == payload


def test_the_leeway_applies_to_both_ends(verify):
    now = int(time.time())
    cases = {"the token has expired": claims(exp=now - 300), "the token is not valid yet": claims(nbf=now + 300)}
    for why, payload in cases.items():
        token = key("HS256").token(payload)
        assert [verify(token, "HS256"), verify(token, "HS256", leeway=600)] == [why, payload]


def test_malformed_tokens_are_rejected(verify):
    own = key("HS256")
    token = own.token(claims())
    tokens = [None, 7, "", "..", token.rpartition(".")[0], f"{token}.", f"Bearer {token}"]
    tokens += [forge({"alg": "HS256"}, payload, own.sign) for payload in ([], b"no JSON")]
    tokens.append(own.token(claims(padding="x" * 65536)))
    assert [verify(token, "HS256") for token in tokens] == [MALFORMED] * len(tokens)


@pytest.mark.parametrize("names", [["unknown"], ["alg"], []], ids=str)
def test_critical_extensions_are_rejected(verify, names):
    token = forge({"alg": "HS256", "crit": names, "unknown": True}, claims(), key("HS256").sign)
    assert verify(token, "HS256") == MALFORMED


def test_es256_takes_no_signature_in_der(verify):
    message, _, signature = key("ES256").token(claims()).rpartition(".")
    raw = base64url_decode(signature)
    der = encode_dss_signature(int.from_bytes(raw[:32], "big"), int.from_bytes(raw[32:], "big"))
    assert verify(f"{message}.{encode(der)}", "ES256") == WRONG_SIGNATURE


@pytest.mark.filterwarnings("ignore:The RSA key")
def test_a_short_rsa_key_verifies_nothing(verify):
    short = rsa.generate_private_key(65537, 1024)
    jwk = key("RS256").library.to_jwk(short.public_key(), as_dict=True)
    assert verify(jwt.encode(claims(), jwt.Key.load(short, "RS256"), "RS256"), "RS256", key=jwk) == WRONG_SIGNATURE


@pytest.mark.parametrize("name", ["sha1", "sha256", "sha512"])
def test_hmac_equals_pythons(call, name):
    # A key that is longer than the hash's block, of 64 or 128 bytes, is hashed first.
    for size in (0, 20, 64, 65, 128, 129):
        for message in (b"", bytes(range(256)) * 4):
            secret = bytes(range(256 - size, 256))
            mac = call("/hmac", key=secret.hex(), message=message.hex(), hash=name)["mac"]
            assert mac == hmac.digest(secret, message, name).hex()


@pytest.mark.parametrize("message", [b"", bytes(range(256))], ids=["empty", "binary"])
def test_ed25519_accepts_only_the_signature_of_the_key_and_the_message(call, message):
    def is_valid(signer, message, signature):
        public = signer.public.public_bytes_raw()
        return call("/ed25519", key=public.hex(), message=message.hex(), signature=signature.hex())["valid"]

    own = key("EdDSA")
    signature = own.sign(message)
    assert is_valid(own, message, signature) is True
    assert is_valid(own, message + b"\0", signature) is False
    assert is_valid(key("EdDSA", "other"), message, signature) is False
    # Adding the group's order to S gives a second solution of the equation, which RFC 8032 forbids.
    order = 2**252 + 27742317777372353535851937790883648493
    malleated = signature[:32] + (int.from_bytes(signature[32:], "little") + order).to_bytes(32, "little")
    for wrong in (b"", signature[:-1], bytes(64), malleated):
        assert is_valid(own, message, wrong) is False
