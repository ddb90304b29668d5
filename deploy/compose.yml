# Three authd nodes in containers, one per machine; see docs/how-to/containers.md. On the machine of
# node-1, in the directory that contains mail-dns/node-1, run:
#   AUTHD_VERSION=VERSION docker compose up -d node-1

x-node: &node
  image: authd:${AUTHD_VERSION:?set it to the version that "docker load" printed}
  # Host networking lets resolvers use the machine's addresses, and preserves their source
  # addresses.
  network_mode: host
  # The node writes only its data, and has no privileges on the machine.
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  # Before it stops, the node hands over leadership and finishes running requests.
  stop_grace_period: 40s
  ulimits: {core: 0, nofile: 65536}

services:
  node-1:
    <<: *node
    volumes: ["./mail-dns/node-1:/etc/authd-dns:ro", "data:/var/lib/authd-dns"]
  node-2:
    <<: *node
    volumes: ["./mail-dns/node-2:/etc/authd-dns:ro", "data:/var/lib/authd-dns"]
  node-3:
    <<: *node
    volumes: ["./mail-dns/node-3:/etc/authd-dns:ro", "data:/var/lib/authd-dns"]

volumes:
  data:
