package deploy

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// Three machines are each behind a router of their own. The second has another DNS server on
// loopback, as Ubuntu does, so its node listens only on its private address.
func TestInstallGuideBehindThreeNATs(t *testing.T) { followGuideBehindNAT(t, false) }

// Three machines share one router, so no node reaches any name server.
func TestInstallGuideBehindOneNAT(t *testing.T) { followGuideBehindNAT(t, true) }

// followGuideBehindNAT follows docs/how-to/install.md, with the flags of "Other arrangements" in
// docs/how-to/production.md, behind routers that do not loop back. The resolver, the CA and the
// customer are outside.
func followGuideBehindNAT(t *testing.T, isShared bool) {
	if _, err := os.Stat(pebblePath); err != nil {
		testnet.SkipOrFail(t, "%v: make programs", err)
	}
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	requireInstallPrograms(t)
	l.Setenv("SSL_CERT_FILE", "/etc/pebble.pem")
	env := newFreshHostEnv(l)
	first := env.address
	roots := startPebble(l, "192.0.2.100", 3600)
	l.Run("cp", filepath.Join(l.Dir, "pebble.pem"), env.rootHomeDir(first)+"/../etc")

	peer := map[string]string{first: env.moveBehindNAT(isShared)}
	for _, line := range readTranscript(l, installDocPath, installSteps...) {
		if strings.HasPrefix(line.command, "authd init ") {
			line.command += " --public-ip " + first
			if isShared {
				line.command += " --address " + peer[first]
			}
		}
		env.runTranscriptCommand(line)
	}
	if err := testbed.VerifyOnlySignature(l, "the first mail",
		env.sendAndCaptureMail("hello@news.acme.example")); err != nil {
		t.Error(err)
	}
	env.runOnMachine("authd settings set --acme-directory https://192.0.2.100:14000/dir --yes")

	join := ""
	for _, line := range readTranscript(l, productionDocPath, "## Grow to three machines") {
		if address, ok := strings.CutPrefix(line.command, "authd node add "); ok {
			env.startFreshMachine(address)
			env.address = address
			peer[address] = env.moveBehindNAT(isShared)
			l.Run("cp", filepath.Join(l.Dir, "pebble.pem"), env.rootHomeDir(address)+"/../etc")
			env.runOnMachine("apt-get install -y /root/authd-dns_*_amd64.deb")
			if address == "192.0.2.12" {
				env.startWebServerOnMachine("127.0.0.53:53", "respond 404") // anything that has the port
			}
			env.address = first
			printed := env.runOnMachine("authd node add " + peer[address] + " | grep 'authd join'")
			env.address, join = address, strings.TrimSpace(printed)
		} else {
			line.command = join + " --public-ip " + env.address
			env.runTranscriptCommand(line)
		}
	}
	publish := commandsInSection(l, productionDocPath, "### The third machine")
	out := env.runOnMachine(expectFailure(strings.Join(publish, "\n")))
	if !strings.Contains(out, "change its addresses to 192.0.2.12 192.0.2.13") {
		t.Errorf("authd zone check does not ask for the new glue:\n%s", out)
	}
	env.publishDelegation(out)
	env.runOnMachine("authd zone check")

	// Keys wait for the same confirmation as --wait does.
	for _, env.address = range []string{"192.0.2.13", "192.0.2.12", first} {
		env.runOnMachine("authd tenant add t$RANDOM --wait")
		l.Eventually(testbed.Timeout, "the setup page at "+env.address, func() error {
			_, err := fetchServedCertificate(roots, env.address+":443", "setup.p.acme.example",
				"/static/pages.css", "text/css")
			return err
		})
	}
	// That confirmation still needs an answer from the node's DNS server.
	env.runOnMachine(`nft 'table ip mute { chain in { type filter hook input priority 0; tcp dport 53 drop; }; }'
! timeout 3 authd tenant add unconfirmed --wait`)
}

// moveBehindNAT gives the current machine a private address, and makes the lab its router. The old
// address remains the public one, which no machine behind that router can reach. It returns the
// address at which the other machines reach this one.
func (env *freshHostEnv) moveBehindNAT(isShared bool) (peer string) {
	env.Helper()
	host := env.address[strings.LastIndex(env.address, ".")+1:]
	network := "10.0." + host
	if isShared {
		network = "10.0.0"
	}
	private := network + "." + host
	env.Run("sh", "-ec", `echo 1 >/proc/sys/net/ipv4/ip_forward; ip addr replace $1.1/24 dev lan
nsenter --target=$3 --net sh -ec "ip addr flush dev eth0; ip addr add $2/24 dev eth0; ip route add default via $1.1"`,
		"sh", network, private, env.namespacePIDByAddress[env.address])
	env.Run("sh", "-c", `PATH=$PATH:/usr/sbin nft "$0"`, fmt.Sprintf(`table ip router%[4]s {
	chain block { type filter hook prerouting priority -200;
		ip saddr %[3]s.0/24 ip daddr %[1]s drop; ip saddr 10.0.0.0/8 ip saddr != %[3]s.0/24 ip daddr %[2]s drop; }
	chain in { type nat hook prerouting priority -100; ip daddr %[1]s dnat to %[2]s; }
	chain out { type nat hook output priority -100; ip daddr %[1]s dnat to %[2]s; }
	chain source { type nat hook postrouting priority 100; ip saddr %[2]s ip daddr != %[3]s.0/24 snat to %[1]s; }
}`, env.address, private, network, host))
	if isShared {
		return private
	}
	return env.address
}

// TestInstallGuideBesideWebServer installs two nodes on machines whose port 443 is taken. It then
// does what the commands advise, which must repair the setup link and end the issue.
func TestInstallGuideBesideWebServer(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	requireInstallPrograms(t)
	env := newFreshHostEnv(l)
	first, second := env.address, "192.0.2.12"
	advice := func(address string) string {
		return "port 443 on this machine…/s/ and /static/ of https://setup.p.acme.example to https://" +
			address + ":8311,"
	}
	server := env.startWebServerOnMachine("0.0.0.0:443", "respond Welcome")
	link := ""
	for _, line := range readTranscript(l, installDocPath, installSteps[:3]...) {
		if strings.HasPrefix(line.command, "authd init ") {
			line.wantOutput = strings.Replace(line.wantOutput, "\nAdd these records",
				"…"+advice(first)+"…Add these records", 1)
		}
		printed, _ := env.runTranscriptCommand(line)
		link = cmp.Or(link, regexp.MustCompile(`https://setup\S*/s/\S+`).FindString(printed))
	}
	env.waitOnMachine("authd status -o json | grep 'port 443.*https://" + first + ":8311'")

	server.SignalAndWait(syscall.SIGKILL)
	env.startWebServerOnMachine("0.0.0.0:443", `@setup path /s/* /static/*
reverse_proxy @setup https://`+first+`:8311 {
header_up Host {host}
transport http {
tls_trusted_ca_certs `+env.rootHomeDir(first)+`/../etc/authd-dns/ca.pem
}
}`)
	page := l.Run("curl", "-sSk", "--noproxy", "*", "--resolve", "setup.p.acme.example:443:"+first, link)
	if !strings.Contains(page, "news.acme.example") {
		t.Errorf("the setup link %q shows %q, want the domain's page", link, page)
	}
	const hasNoIssue = "authd status -o json >/root/status || true; grep -q node-1 /root/status; " +
		"! grep 'port 443' /root/status"
	env.waitOnMachine(hasNoIssue)

	join := env.runOnMachine("authd node add " + second + " | grep 'authd join'")
	env.startFreshMachine(second)
	env.address = second
	env.startWebServerOnMachine(second+":443", "respond Welcome")
	env.runOnMachine("apt-get install -y /root/authd-dns_*_amd64.deb")
	env.runTranscriptCommand(transcriptCommand{strings.TrimSpace(join), "…" + advice(second) + "…"})
	env.waitOnMachine("authd status -o json | grep 'port 443.*https://" + second + ":8311'")

	// Links that lead to a load balancer do not depend on the nodes' port.
	env.runOnMachine("authd settings set --setup-base-url https://setup.acme.example --yes")
	env.waitOnMachine(hasNoIssue)
}

// startWebServerOnMachine starts Caddy with TLS at an address of the current machine.
func (env *freshHostEnv) startWebServerOnMachine(address, directives string) *testnet.Process {
	env.Helper()
	host, port, _ := strings.Cut(address, ":")
	name := fmt.Sprint("caddy-", env.address, "-", len(directives))
	env.Run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
		"-subj", "/CN=web", "-addext", "subjectAltName=DNS:setup.p.acme.example",
		"-keyout", filepath.Join(env.Dir, name+".key"), "-out", filepath.Join(env.Dir, name+".pem"))
	const format = "{\nadmin off\nauto_https off\n}\n:%s {\nbind %s\ntls %[3]s.pem %[3]s.key\n%[4]s\n}\n"
	config := env.WriteFile(name, fmt.Sprintf(format, port, host, filepath.Join(env.Dir, name), directives))
	caddy, err := testnet.FindProgram("caddy")
	if err != nil {
		env.Fatalf("%v: apt-get install caddy", err)
	}
	p := env.Start(name, exec.Command("nsenter", "--target="+env.namespacePIDByAddress[env.address], "--net",
		"env", "HOME="+env.Dir, caddy, "run", "--adapter", "caddyfile", "--config", config))
	env.waitOnMachine(": </dev/tcp/" + strings.Replace(host, "0.0.0.0", "127.0.0.1", 1) + "/" + port)
	return p
}
