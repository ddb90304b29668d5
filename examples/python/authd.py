"""Connects a Python application to authd. Copy this file into your application.

docs/how-to/application.md explains the requests. The file needs httpx, and reads the nodes and a
token with the role app from the environment. For "authd dev", run:

    pip install httpx
    export AUTHD_NODES=http://127.0.0.1:8301,http://127.0.0.1:8302,http://127.0.0.1:8303
    export AUTHD_APP_TOKEN=$(cat app.token)

If your mail servers sign, delete the last part, "Signing in the application".
"""

import logging
import os
import re
import time
from urllib.parse import quote

import httpx

client = httpx.Client()
failed_at = dict.fromkeys(os.environ["AUTHD_NODES"].split(","), 0)


def ask_nodes(method, path, body=None, token=os.environ["AUTHD_APP_TOKEN"]):
    """Yield the reply of one node after another. Nodes that failed recently come last."""
    headers = {"Authorization": "Bearer " + token}
    timeout = 2 if method == "GET" else 30
    for node in sorted(failed_at, key=failed_at.get):
        try:
            reply = client.request(method, node + path, headers=headers, json=body, timeout=timeout)
            if not reply.is_success:
                logging.warning("%s: %s", node, reply.text)
            yield reply, None if reply.status_code == 204 else reply.json()
        except (httpx.HTTPError, ValueError) as error:
            logging.warning("%s: %r", node, error)
        failed_at[node] = time.monotonic()  # no reply, or the caller wants a better one


def domain_of(address):
    return quote(address.rpartition("@")[2], "")


def get_sender(tenant, address):
    """Ask how a tenant may send from an address.

    Call this before each message, and do what the answer's action says. If it returns None, defer
    the message.

    A node that is cut off from the others misses changes, even a suspension or its end. Its Age
    header then exceeds max-age, so such an answer counts only if no node has a fresher one.
    """
    stale = {}  # by age
    for reply, sender in ask_nodes("GET", f"/v1/tenants/{quote(tenant, '')}/senders/{domain_of(address)}"):
        if reply.is_success:
            age = int(reply.headers["Age"])
            if age <= int(re.search(r"max-age=(\d+)", reply.headers["Cache-Control"])[1]):
                return sender
            stale[age] = sender
    if stale and stale[min(stale)]["action"] != "reject":  # a stale rejection would lose mail
        return stale[min(stale)]


class AuthdError(Exception):
    """authd has refused a change. The attribute problem holds its response."""

    def __init__(self, problem):
        super().__init__(problem["detail"])
        self.problem = problem


def change(method, path, body):
    """Make a change at the first node that can."""
    for reply, result in ask_nodes(method, path, body):
        if reply.is_success:
            return result
        if reply.status_code < 500 and reply.status_code not in (401, 429):
            raise AuthdError(result)
    raise ConnectionError("no node accepted the request")


def add_customer(tenant, name, typed):
    """Add a tenant, and the domain that the customer typed. This is safe to repeat.

    In the result, setup_url is for the customer, and id is for your database.
    """
    try:
        change("POST", "/v1/tenants", {"id": tenant, "name": name})
    except AuthdError as error:
        if error.problem["code"] != "conflict":
            raise
        try:
            change("PATCH", f"/v1/tenants/{quote(tenant, '')}", {"name": name})  # the company has a new name
        except AuthdError as rename_error:
            if rename_error.problem["code"] != "not_found":
                raise
            raise error from None  # it says why the ID cannot be used
    return change("POST", "/v1/domains", {"tenant": tenant, "from": typed})


# Signing in the application
#
# This part follows docs/reference/signer-protocol.md. It keeps no keys, so the first message after
# a rotation has the new one. Replace Mailer with the name of your platform, and
# your-platform.example with your own bounce host. Then run:
#
#     pip install 'dkimpy[ed25519]'
#     export AUTHD_SIGNER_TOKEN=$(cat signer.token)
#     export SMTP_URL=smtp://127.0.0.1:2525   # your relay; authd dev has none

import email.policy
import email.utils
import smtplib
from email.headerregistry import Address
from email.message import EmailMessage

import dkim

relay = httpx.URL(os.environ["SMTP_URL"])

# Bulk mail needs the last three fields, which dkimpy does not all sign by default.
SIGNED_FIELDS = """From Sender Reply-To To Cc Subject Date Message-ID In-Reply-To References MIME-Version Content-Type
    Content-Transfer-Encoding List-ID List-Unsubscribe List-Unsubscribe-Post Feedback-ID""".split()
# These are listed once more than they occur, so that nobody can add one and resend the message.
OVERSIGNED_FIELDS = "From Reply-To Subject To Cc Content-Type".split()


def get_keys(tenant, address):
    """Return the keys for the address in From.

    Prefer a node whose keys are less than a minute old, and never return keys whose lease has ended.
    """
    path = f"/v1/dkim/{domain_of(address)}?tenant={quote(tenant, '')}"
    start = time.time()
    answers = {}  # by age
    for reply, result in ask_nodes("GET", path, token=os.environ["AUTHD_SIGNER_TOKEN"]):
        if reply.is_success:
            answers[result["data"]["lease"]["age_seconds"]] = result["data"]
            if min(answers) < 60:
                break
        elif "".join(result.get("errors", [])).startswith(("token_revoked", "no_signing_domain")):
            return None  # even if a lagging node has keys
    if answers:
        age = min(answers)
        if time.time() < start + answers[age]["lease"]["max_age_seconds"] - age:
            return answers[age]["selectors"]


def send_mail(tenant, name, address, to, subject, text, headers={}):
    """Sign a message and pass it to the relay. Never send unsigned mail.

    Return "sent", "deferred" or "rejected". Keep a deferred message queued, and handle an exception
    as you handle any error of your relay.
    """
    sender = get_sender(tenant, address)
    if sender and sender["action"] == "reject":
        return "rejected"
    if not sender or sender["action"] not in ("send", "fallback"):
        return "deferred"
    message = EmailMessage(email.policy.SMTP)
    if sender["action"] == "fallback":
        if sender["owns_domain"]:
            message["Reply-To"] = Address(name, addr_spec=address)
        name, address = f"{name} via Mailer", sender["fallback_address"]
    message["From"] = Address(name, addr_spec=address)
    message["To"] = to
    message["Subject"] = subject
    message["Date"] = email.utils.formatdate()
    message["Message-ID"] = email.utils.make_msgid(domain=domain_of(address))
    message.set_content(text, cte="quoted-printable")  # a relay that re-encodes 8-bit text breaks the signature
    for field, value in headers.items():
        message[field] = value
    fields = [field for field in SIGNED_FIELDS if field in message] + OVERSIGNED_FIELDS
    # With shorter lines, Python would encode a long unsubscribe link.
    signed = message.as_bytes(policy=message.policy.clone(max_line_length=998))

    # A fallback address is in a domain of the platform, so signing_tenant is then not the customer.
    keys = get_keys(sender["signing_tenant"], address)
    if not keys:
        return "deferred"
    for key in keys:
        signed = dkim.sign(signed, key["selector"].encode(), key["domain"].encode(), key["key"].encode(),
                           include_headers=fields, signature_algorithm=key["alg"].encode() + b"-sha256") + signed

    with smtplib.SMTP(relay.host, relay.port, timeout=60) as smtp:  # for a vendor, add starttls() and login()
        smtp.sendmail("mailer-b@" + (sender["return_path_domain"] or "your-platform.example"), to, signed)
    return "sent"
