# Runs the Python code of docs/how-to/application.md, which is the argument. The type docApplication in
# internal/e2e describes the protocol.
import json, sys, time, urllib.request

call = {"Now": 0}
urlopen = urllib.request.urlopen
urllib.request.urlopen = lambda request, timeout: urlopen(request, timeout=timeout * call["TimeoutFactor"])
time.time = lambda: call["Now"]
page = {}
exec(sys.argv[1], page)

def write(**message):
    print(json.dumps(message), flush=True)

def deliver(address, sender):
    write(From=address, Sender=sender)
    return json.loads(sys.stdin.readline())

for line in sys.stdin:
    call = json.loads(line)
    try:
        if call["Function"] == "addCustomer":
            write(Result=page["add_customer"](*call["Args"])["id"])
        elif call["Function"] == "settle":
            for renewal in page["renewals"].values():
                renewal.join()
            write(Result="")
        else:
            write(Result=page["send_mail"](*call["Args"], deliver))
    except RuntimeError as error:
        write(Result="error: " + error.args[0])
