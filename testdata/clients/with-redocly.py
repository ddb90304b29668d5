# Example use of the Python client that Redocly generates.
import os
import time

from authd import AddTenantRequest, Client, NewDomain

client = Client(os.environ["AUTHD_ADDR"], auth={"bearer": os.environ["AUTHD_TOKEN"]})

client.add_tenant(AddTenantRequest(id="python"))

added = client.add_domain(NewDomain(tenant="python", from_="python.example", mode="delegated"))
for record in added.records:
    print(record.type_, record.name, record.value)

while not client.get_domain(added.id).can_send:
    time.sleep(0.1)

rotated = client.rotate_key(added.id)
print("rotated", rotated.name)
