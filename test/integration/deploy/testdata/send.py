# The smallest application: it asks authd before a message, and submits that to the local Postfix.
import email.utils, json, secrets, smtplib, ssl, sys, urllib.request
from email.message import EmailMessage

tenant, address, recipient = sys.argv[1:]
domain = address.rpartition("@")[2]

request = urllib.request.Request(f"https://127.0.0.1:8301/v1/tenants/{tenant}/senders/{domain}",
                                 headers={"Authorization": "Bearer " + open("app.token").read().strip()})
sender = json.load(urllib.request.urlopen(request, context=ssl.create_default_context(cafile="/etc/authd-dns/ca.pem")))
if sender["action"] != "send":
    sys.exit(f"not sent: {sender}")

# If a customer's host does not work at the moment, authd omits it. Use one of your own then.
bounce_host = sender["return_path_domain"] or "bounces.p.acme.example"
link_host = sender["tracking_domain"] or "www.acme.example"

message = EmailMessage()
message["From"], message["To"], message["Subject"] = address, recipient, "Hello"
message["Date"], message["Message-ID"] = email.utils.formatdate(), email.utils.make_msgid(domain=domain)
message.set_content(f"See https://{link_host}/welcome")
return_path = f"mailer-b+{secrets.token_hex(8)}@{bounce_host}"
with smtplib.SMTP("127.0.0.1", 10587) as smtp:
    smtp.send_message(message, from_addr=return_path)
print("sent with the return path", return_path)
