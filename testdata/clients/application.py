# Runs examples/python/authd.py, whose text is the argument. The type docApplication in
# test/e2e describes the protocol.
import json, sys, httpx

real_request = httpx.Client.request

def request(client, method, url, timeout, **options):
    is_hung = call["HungNode"] and url.startswith(call["HungNode"])
    return real_request(client, method, url, timeout=timeout if is_hung else None, **options)

httpx.Client.request = request
example = {}
exec(sys.argv[1], example)
functions = {"addCustomer": lambda *args: example["add_customer"](*args)["id"], "sendMail": example["send_mail"],
             "change": lambda method, path: example["change"](method, path, None)}

for line in sys.stdin:
    call = json.loads(line)
    try:
        result = functions[call["Function"]](*call["Args"])
    except Exception as error:
        result = f"error: {error}"
    print(json.dumps(result), flush=True)
