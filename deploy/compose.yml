# An authd node in a container; see docs/how-to/containers.md. Each node needs its own machine.

services:
  node:
    image: authd:${AUTHD_VERSION:?set it to the version that "docker load" printed}
    # Host networking lets resolvers use the machine's addresses, and preserves their source
    # addresses.
    network_mode: host
    # The node writes only to its volumes, and has no privileges on the machine.
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    # Before it stops, the node hands over leadership and finishes running requests.
    stop_grace_period: 40s
    ulimits: {core: 0, nofile: 65536}
    # Edit config/authd.toml on the machine. Commands read and write their files in ./files.
    volumes: ["./config:/etc/authd-dns", "./files:/files", "data:/var/lib/authd-dns"]
    working_dir: /files
    secrets: [kek]

secrets:
  kek: {file: ./kek}

volumes:
  data:
