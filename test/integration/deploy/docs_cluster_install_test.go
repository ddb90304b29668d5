package deploy

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// debianRootFSDir holds the file system of a minimal Debian installation. "make programs" creates
// it.
const debianRootFSDir = "../../../.tools/debian-12"

// An installGuideEnv simulates the machines of an installation guide: the operator's workstation
// and fresh Debian servers. Each machine has its own overlay file system, and each server also has
// its own network namespace.
type installGuideEnv struct {
	*testnet.Lab
	sourceDir             string            // the operator's working directory, a stand-in for authd's source tree
	namespacePIDByAddress map[string]string // process that holds each machine's namespaces, by address
	docPath               string            // the guide being followed
	pendingCodeBlocks     []string          // code blocks of the guide that have not run yet
	// systemdMachines holds the machines by address. It is nil if they run without systemd.
	systemdMachines map[string]*systemdMachine
}

// TestClusterGuideCommands installs three nodes from a workstation, and runs the shell blocks of
// docs/how-to/production.md there, in order. The test also acts for the other parties: as the
// registrars, it enters the glue that authd prints, and as the customer, it publishes the required
// records.
func TestClusterGuideCommands(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	requireInstallPrograms(t)
	env := newInstallGuideEnv(l)
	start := time.Now()
	env.runInstallSteps()
	env.runBackupSteps()
	env.runNextCodeBlock("--role metrics", "metrics.token")
	if out, err := env.runOperatorShell("cp mail-dns/ca.pem ."); err != nil {
		t.Fatalf("copy ca.pem to the Prometheus server: %v\n%s", err, out)
	}
	env.runNextCodeBlock("promtool", "SUCCESS")
	env.createSelfSignedCert("/etc/haproxy/api.pem")
	env.runNextCodeBlock("haproxy.cfg")
	if out, err := env.runOperatorShell("haproxy -D -f /etc/haproxy/haproxy.cfg"); err != nil {
		t.Fatalf("start HAProxy: %v\n%s", err, out)
	}
	env.Eventually(testbed.Timeout, "the API behind the load balancer", func() error {
		out, err := env.runOperatorShell(`curl -sSk https://192.0.2.1:8443/ready`)
		if err == nil && !strings.Contains(out, `"status":"ok"`) {
			err = fmt.Errorf("unexpected response: %s", out)
		}
		return err
	})
	env.Eventually(testbed.Timeout, "the web pages behind the load balancer", func() error {
		out, err := env.runOperatorShell(`curl -sSk https://192.0.2.1/static/pages.css`)
		if err == nil && !strings.Contains(out, "--accent") {
			err = fmt.Errorf("unexpected response: %s", out)
		}
		return err
	})
	if len(env.pendingCodeBlocks) > 0 {
		t.Errorf("the test did not run these blocks of the guide:\n%s", strings.Join(env.pendingCodeBlocks, "\n"))
	}
	t.Logf("following the guide took %v", time.Since(start).Round(time.Second))
	env.testLoadBalancerAvoids("192.0.2.13")
	env.testLoadBalancerGivesUpOn("192.0.2.12")
	env.testPackageRemoval("192.0.2.13")
}

// extraCNAMEDomain is a domain in CNAME mode that the test adds besides the delegated one.
const extraCNAMEDomain = "shop.customer.test"

// Scripts for the workstation, which install a cluster whose mail another machine sends.
const (
	installPackagesScript = `make release
apt-get install -y ./dist/authd-dns_*_amd64.deb
for n in 1 2 3; do
    scp dist/authd-dns_*_amd64.deb root@192.0.2.1$n:/root/authd-dns.deb
    ssh root@192.0.2.1$n 'apt-get install -y /root/authd-dns.deb'
done
for n in 1 2 3; do
    scp deploy/authd.nft root@192.0.2.1$n:/etc/nftables.conf
    ssh root@192.0.2.1$n 'nft -f /etc/nftables.conf && systemctl enable nftables'
done`

	createClusterScript = `ssh root@192.0.2.11 authd init p-dns.test --brand-label mailer \
    --mail-server-ip 192.0.2.25 --yes --no-wait
for n in 2 3; do
    ssh root@192.0.2.11 authd node add 192.0.2.1$n | grep 'authd join' | ssh root@192.0.2.1$n sh
done`

	// The status reports issues, because no resolver runs yet.
	fetchCredentialsScript = `mkdir -m 700 mail-dns
ssh root@192.0.2.11 authd token add --role admin --save admin.token
ssh root@192.0.2.11 'tar c admin.token authd-recovery.key -C /etc/authd-dns ca.pem \
    -C /etc/authd-dns-backup backup.env && rm admin.token' |
    tar xo -C mail-dns
export AUTHD_ADDR=https://192.0.2.11:8301
export AUTHD_CA_FILE=$PWD/mail-dns/ca.pem
export AUTHD_TOKEN_FILE=$PWD/mail-dns/admin.token
authd status || [ $? = 3 ]`
)

// runInstallSteps installs the cluster, up to the point where it serves its first customer.
func (env *installGuideEnv) runInstallSteps() {
	env.Helper()
	env.runOnWorkstation(installPackagesScript)
	env.runOnWorkstation(createClusterScript, "node-3 has a full copy")
	env.runOnNode("192.0.2.11", "stat -c %U:%a /etc/authd-dns-backup{,/backup.env}", "root:700", "root:600")
	env.runOnWorkstation(fetchCredentialsScript, "leader", "192.0.2.13:7301")

	env.runOnWorkstation("authd nameserver set ns1 192.0.2.11 192.0.2.13")
	env.pendingCodeBlocks[0] = expectFailure(env.pendingCodeBlocks[0]) // no zone is delegated yet
	second := env.runNextCodeBlock("authd zone add")
	first := env.runOnWorkstation(expectFailure("authd zone check p-dns.test"), "ns1.p-dns.test.", "192.0.2.13")
	env.registerDelegations(first + second)
	env.runOnWorkstation("authd zone check; dig +short ns1.p-dns.test; dig +short ns2.p-dns.example",
		"the delegation in parent zone test is correct", "the delegation in parent zone example is correct",
		"192.0.2.11", "192.0.2.12", "192.0.2.13")
	// Another machine sends the mail, although the repeated command does not say so.
	out := env.runOnNode("192.0.2.11", "authd init", "Delegation of p-dns.test confirmed")
	if strings.Contains(out, "agent") {
		env.Errorf("authd init has tried to set up an agent:\n%s", out)
	}
	env.runOnWorkstation("authd tenant add acme; authd domain add customer.test --tenant acme --mode delegated",
		"ask the customer to add these DNS records")
	env.runOnWorkstation("authd domain add --mode cname --tenant acme " + extraCNAMEDomain)
	shown := env.runOnWorkstation("authd domain show send.customer.test; authd domain show " + extraCNAMEDomain)
	env.publishCustomerRecords(shown)
	env.runOnWorkstation(awaitFirstKeyScript("send.customer.test"))
	env.runOnWorkstation(`authd domain verify send.customer.test
dig +short send.customer.test MX
dig +short send.customer.test TXT
authd domain show send.customer.test`, "10 mx1.p-dns.test.", "ip4:192.0.2.25", "active")
	env.runOnWorkstation("authd token add --role signer --enforces-from --allowed-subnets 192.0.2.25/32 "+
		"--save signer.token", "signer.token")
}

// runBackupSteps sets up the backup job on the workstation, with the object store's address and
// credentials, and runs the guide's commands that copy a backup there.
func (env *installGuideEnv) runBackupSteps() {
	env.Helper()
	env.runOnWorkstation("sed -i 's|^#AUTHD|AUTHD|; s|ENDPOINT=|&" + s3URL + "|; s|KEY_ID=|&" +
		s3AccessKeyID + "|; s|SECRET_ACCESS_KEY=|&" + s3Secret + "|' mail-dns/backup.env")
	env.runOnWorkstation(`authd token add --role backup --note "nightly backup" --save backup.token
sed -i '/^AUTHD_ADDR/s|=.*|=https://192.0.2.11:8301,https://192.0.2.12:8301,https://192.0.2.13:8301|' \
    mail-dns/backup.env
install -m 600 backup.token mail-dns/backup.env mail-dns/ca.pem /etc/authd-dns-backup/
systemctl enable --now authd-dns-backup.timer`, "backup.token")
	env.pendingCodeBlocks[0] = strings.ReplaceAll(env.pendingCodeBlocks[0], "/root/", "mail-dns/")
	env.runNextCodeBlock("start authd-dns-backup", "1 tenant", "authd-recovery.key decrypts the private keys")
}

// runOnWorkstation runs commands on the operator's machine, checks that the output contains every
// string in want, and returns the output.
func (env *installGuideEnv) runOnWorkstation(commands string, want ...string) string {
	env.Helper()
	start := time.Now()
	out, err := env.runOperatorShell(env.adaptCommands(commands))
	env.Logf("%s\n(%v)\n%s", commands, time.Since(start).Round(10*time.Millisecond), out)
	if err != nil {
		env.Fatal(err)
	}
	for _, w := range want {
		if !strings.Contains(out, w) {
			env.Fatalf("output does not contain %q", w)
		}
	}
	return out
}

// runOnNode runs a command on the node with the given address, checks that the output contains
// every string in want, and returns the output.
func (env *installGuideEnv) runOnNode(address, command string, want ...string) string {
	env.Helper()
	out, err := env.runOperatorShell("ssh root@" + address + " '" + command + "'")
	env.Logf("on %s: %s\n%s", address, command, out)
	if err != nil {
		env.Fatal(err)
	}
	for _, w := range want {
		if !strings.Contains(out, w) {
			env.Fatalf("output does not contain %q", w)
		}
	}
	return out
}

// testLoadBalancerGivesUpOn lets a node hang while a client has a connection to it through the load
// balancer. The client's requests may fail, but must end long before the limit for an import.
func (env *installGuideEnv) testLoadBalancerGivesUpOn(address string) {
	env.Helper()
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	defer transport.CloseIdleConnections()
	client := &http.Client{Transport: transport, Timeout: testbed.Timeout}
	askEachNode := func() (errs []error) {
		for range 2 * testbed.NumNodes {
			resp, err := client.Get("https://192.0.2.1:8443/health")
			if err == nil {
				_, err = io.Copy(io.Discard, resp.Body)
				resp.Body.Close()
			}
			errs = append(errs, err)
		}
		return errs
	}
	if err := errors.Join(askEachNode()...); err != nil {
		env.Fatalf("GET /health before %s hangs: %v", address, err)
	}
	env.runOnNode(address, "kill -STOP $(cat /var/lib/authd-dns/lock)")
	if errs := askEachNode(); slices.ContainsFunc(errs, os.IsTimeout) {
		env.Errorf("GET /health while %s hangs = %v, want no timeout", address, errs)
	}
	env.runOnNode(address, "kill -CONT $(cat /var/lib/authd-dns/lock)")
}

// testLoadBalancerAvoids makes a node refuse connections, as if it had died. The load balancer's
// checks need several seconds to notice that, and no request may fail meanwhile.
func (env *installGuideEnv) testLoadBalancerAvoids(address string) {
	env.Helper()
	env.runOnNode(address, `nft "table inet dead { chain input { type filter hook input priority -10; `+
		`tcp dport { 8301, 8311 } reject with tcp reset; }; }"`)
	const rounds = 2 * 3 // two turns for each node
	for range rounds {
		for _, url := range []string{"https://192.0.2.1:8443/health", "https://192.0.2.1/static/pages.css"} {
			if out, err := env.runOperatorShell("curl -sSkf " + url); err != nil {
				env.Errorf("GET %s while %s refuses connections: %v\n%s", url, address, err, out)
			}
		}
	}
	env.runOnNode(address, "nft delete table inet dead")
}

// testPackageRemoval checks that removing or purging the package keeps the data, unless the
// operator has chosen to delete it through debconf.
func (env *installGuideEnv) testPackageRemoval(address string) {
	env.Helper()
	const filesExist, filesRemoved = "ls /etc/authd-dns/kek /var/lib/authd-dns/lock", "! ls -d /etc/authd-dns /var/lib/authd-dns /usr/bin/authd"
	env.runOnNode(address, stopNodeScript+"apt-get remove -y authd-dns; "+filesExist)
	env.runOnNode(address, "apt-get purge -y authd-dns; "+filesExist)
	env.runOnNode(address, `apt-get install -y /root/authd-dns.deb; echo "authd-dns authd-dns/delete-data boolean true" | debconf-set-selections; apt-get purge -y authd-dns; `+filesRemoved)
}

func newInstallGuideEnv(l *testnet.Lab) *installGuideEnv {
	l.Helper()
	text, err := os.ReadFile(productionDocPath)
	if err != nil {
		l.Fatal(err)
	}
	env := &installGuideEnv{
		Lab:                   l,
		sourceDir:             filepath.Join(l.Dir, "source"),
		namespacePIDByAddress: map[string]string{},
		docPath:               productionDocPath,
	}
	for _, m := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(string(text), -1) {
		env.pendingCodeBlocks = append(env.pendingCodeBlocks, m[1])
	}
	makeRelease(l, "packages")
	env.WriteFile("source/env", "")
	l.Run("cp", "-r", "../../../deploy", env.sourceDir)
	env.WriteFile("bin/make", "#!/bin/sh\ncp -r "+l.Dir+"/dist dist\n")
	env.WriteFile("bin/ssh", "#!/bin/sh\nhost=${1#root@}; shift\n"+
		"exec nsenter --target=$(cat "+l.Dir+"/$host) --net --mount --root --wd bash -c \"unset \\${!AUTHD_*}; cd /root; export PATH=$PATH:/usr/sbin:/sbin; $*\"\n")
	env.WriteFile("bin/scp", "#!/bin/bash\nto=${@: -1}; host=${to%%:*}; host=${host#root@}\n"+
		"cp \"${@:1:$#-1}\" /proc/$(cat "+l.Dir+"/$host)/root/${to#*:}\n")
	env.createNetwork()
	env.startMachine("192.0.2.1")
	env.startS3BackupServer()
	for n := range testbed.NumNodes {
		env.startMachine(fmt.Sprintf("192.0.2.%d", 11+n))
	}
	return env
}

// bridgeAddress is the MAC address of a lab's bridge. Without one, the bridge takes the lowest of its
// ports, so a new machine can cut the others off until their ARP entries expire.
const bridgeAddress = "02:00:00:00:00:01"

// createNetwork creates the bridge that connects the machines. It moves the lab's network from the
// loopback interface to the bridge, because the machines have addresses in it too.
func (env *installGuideEnv) createNetwork() {
	env.Helper()
	env.Run("ip", "addr", "del", testnet.Network, "dev", "lo")
	env.Run("ip", "link", "add", "lan", "address", bridgeAddress, "type", "bridge")
	env.Run("ip", "link", "set", "lan", "up")
	for _, addr := range []string{testnet.Network, "192.0.2.10/32", "192.0.2.21/32",
		"192.0.2.41/32", "192.0.2.42/32", s3Address + "/32", "192.0.2.100/32"} {
		env.Run("ip", "addr", "add", addr, "dev", "lan")
	}
}

// startMachine starts the machine with the given address. The operator's machine, 192.0.2.1,
// overlays the host's file system; all others start from a fresh Debian.
func (env *installGuideEnv) startMachine(address string) {
	env.Helper()
	lowerDir, err := filepath.Abs(debianRootFSDir)
	if err != nil {
		env.Fatal(err)
	}
	if env.systemdMachines != nil {
		lowerDir += systemdRootFSSuffix
	}
	flags := []string{"--net"}
	if address == "192.0.2.1" {
		lowerDir, flags = "/", nil
	}
	setup := `set -e
lab=$1 below=$2 address=$3
layers=$lab/layers-$address; mkdir $layers; mount -t tmpfs none $layers
mkdir $layers/own $layers/work $layers/root
mount -t overlay none -o lowerdir=$below,upperdir=$layers/own,workdir=$layers/work $layers/root
cd $layers/root
for dir in proc dev; do mount --rbind /$dir $dir; done
rm -f etc/resolv.conf; echo nameserver 192.0.2.100 >etc/resolv.conf
if [ $below = / ]; then
    mkdir -p .$lab; mount --bind $lab .$lab
    install -m 755 $lab/bin/{make,ssh,scp} usr/bin/
fi
read -r pid rest </proc/self/stat; echo $pid >$lab/$address.new
mv $lab/$address.new $lab/$address
exec chroot . sleep infinity`
	flags = append(flags, "--mount", "--propagation", "private",
		"bash", "-c", setup, "machine", env.Dir, lowerDir, address)
	p := env.Start("machine-"+address, exec.Command(env.ProgramPath("unshare"), flags...))
	env.Eventually(testbed.Timeout, "the machine "+address, func() error {
		pid, err := os.ReadFile(filepath.Join(env.Dir, address))
		if err != nil && !p.IsRunning() {
			return fmt.Errorf("process exited: %w", testnet.ErrStopWaiting)
		}
		env.namespacePIDByAddress[address] = strings.TrimSpace(string(pid))
		return err
	})
	if address == "192.0.2.1" {
		return
	}
	// The test is process 1, so "netns 1" is the lab's network namespace.
	port := "node" + address[strings.LastIndex(address, ".")+1:]
	for _, command := range []string{"link add eth0 type veth peer name " + port + " netns 1",
		"link set lo up", "link set eth0 up", "addr add " + address + "/24 dev eth0"} {
		env.Run("nsenter", append([]string{"--net=/proc/" + env.namespacePIDByAddress[address] + "/ns/net",
			"ip"}, strings.Fields(command)...)...)
	}
	env.Run("ip", "link", "set", port, "master", "lan", "up")
	if env.systemdMachines != nil {
		env.bootSystemd(address)
		return
	}
	host := &freshHostEnv{installGuideEnv: env, address: address}
	env.Start("authd-"+address, host.machineCommand("bash", "-c", runWithoutSystemdScript))
}

// runWithoutSystemdScript runs a machine's node and agent as "Without systemd" in
// docs/how-to/production.md says, once they are installed and again whenever they exit. It also allows
// the node to query the customers' name servers in the lab's network.
const runWithoutSystemdScript = `
as() { setpriv --reuid $1 --regid $1 --clear-groups "${@:2}"; }
agent=/etc/authd-dns-agent config=/etc/authd-dns/authd.toml
while sleep 0.2; do
    [ -e $agent/token ] || continue
    install -d -m 700 -o authd-dns-agent /var/lib/authd-dns-agent /run/authd-dns-agent
    as authd-dns-agent authd agent run --config $agent/agent.toml
done &
while sleep 0.2; do
    [ -e $config -a ! -e /run/stopped ] || continue
    grep -q '^.dns_checks' $config || printf '[dns_checks]\nallowed_private_networks = ["192.0.2.0/24"]\n' >>$config
    as authd-dns --inh-caps +net_bind_service --ambient-caps +net_bind_service authd serve --config $config 2>&1 |
        tee /var/log/authd-dns.log
done
`

// stopNodeScript stops a machine's node. Without systemd, deleting /run/stopped starts it again.
const stopNodeScript = `if [ -d /run/systemd/system ]; then systemctl stop authd-dns; else
    touch /run/stopped; kill $(cat /var/lib/authd-dns/lock); flock /var/lib/authd-dns/lock true
fi
`

// saveBackupScript saves a backup with the files and in the directory of authd-dns-backup.service.
const saveBackupScript = `(cd /etc/authd-dns-backup; set -a; . ./backup.env; mkdir -p /var/lib/authd-dns-backup
authd backup save /var/lib/authd-dns-backup/last.snapshot --token-file backup.token --ca-file ca.pem)`

var systemctlPattern = regexp.MustCompile(`systemctl [-\w. ]+`)

// adaptCommands returns a guide's commands for the machines of env. Without systemd, it omits those
// that need it.
func (env *installGuideEnv) adaptCommands(commands string) string {
	if env.systemdMachines != nil {
		return commands
	}
	commands = strings.ReplaceAll(commands, "systemctl start authd-dns-backup", saveBackupScript)
	return systemctlPattern.ReplaceAllString(commands, "true")
}

// runOperatorShell runs commands on the operator's machine and returns their combined output.
// Exported variables persist between calls, as in a terminal session.
func (env *installGuideEnv) runOperatorShell(commands string) (string, error) {
	script := "set -e; cd " + env.sourceDir + "; . ./env\n" + commands + "\nexport -p >env\n"
	cmd := exec.Command(env.ProgramPath("nsenter"),
		"--target="+env.namespacePIDByAddress["192.0.2.1"], "--mount", "--root", "--wd", "bash", "-c", script)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// runNextCodeBlock runs the guide's next code block, which must contain substr. It checks that the
// output contains every string in want, and returns the output.
func (env *installGuideEnv) runNextCodeBlock(substr string, want ...string) string {
	env.Helper()
	if len(env.pendingCodeBlocks) == 0 || !strings.Contains(env.pendingCodeBlocks[0], substr) {
		env.Fatalf("next block of %s does not contain %q; remaining blocks: %q",
			env.docPath, substr, env.pendingCodeBlocks)
	}
	out := env.runOnWorkstation(env.pendingCodeBlocks[0], want...)
	env.pendingCodeBlocks = env.pendingCodeBlocks[1:]
	return out
}

// expectFailure returns a script that succeeds only if the last of commands has the exit status 1.
func expectFailure(commands string) string {
	return strings.TrimSpace(commands) + " && exit 1 || [ $? = 1 ]"
}

// extractRecords returns the lines of a command's output that are resource records.
func extractRecords(output string) (text string) {
	for line := range strings.Lines(output) {
		if f := strings.Fields(line); len(f) >= 5 && f[2] == "IN" {
			text += strings.Join(f[:5], " ") + "\n"
		}
	}
	return text
}

// registerDelegations enters the records that "authd zone check" printed at both registries. It
// starts the resolver only afterwards, which simulates the wait for caches to expire.
func (env *installGuideEnv) registerDelegations(zoneShowOutput string) {
	env.Helper()
	root := "@ NS a.root.example.\na.root.example. A 192.0.2.10\n" +
		"test. NS a.nic.test.\na.nic.test. A 192.0.2.41\nexample. NS a.nic.example.\na.nic.example. A 192.0.2.42\n"
	zones := map[string]string{
		"test.": testbed.SOA + "@ NS a.nic\na.nic A 192.0.2.41\n" +
			"customer NS ns1.customer\nns1.customer A 192.0.2.21\n",
		"example.": testbed.SOA + "@ NS a.nic\na.nic A 192.0.2.42\n",
	}
	for line := range strings.Lines(extractRecords(zoneShowOutput)) {
		_, registry, _ := strings.Cut(strings.Fields(line)[0], "p-dns.")
		zones[registry] += line
	}
	testbed.StartNameServer(env.Lab, "root", "192.0.2.10:53", map[string]string{".": testbed.SOA + root})
	testbed.StartNameServer(env.Lab, "registry-test", "192.0.2.41:53", map[string]string{"test.": zones["test."]})
	testbed.StartNameServer(env.Lab, "registry-example", "192.0.2.42:53",
		map[string]string{"example.": zones["example."]})
	// The TTLs are short because the customer's name server starts only after it has been queried.
	testbed.StartResolver(env.Lab, "do-ip6: no", "cache-max-negative-ttl: 1", "infra-host-ttl: 2")
}

// publishCustomerRecords serves the customer's zone with the records in authd's output.
func (env *installGuideEnv) publishCustomerRecords(output string) {
	env.Helper()
	records := extractRecords(output)
	if strings.Count(records, " NS ") != 2 {
		env.Fatalf("records for the customer = %q, want two NS records among them", records)
	}
	testbed.StartNameServer(env.Lab, "customer", "192.0.2.21:53",
		map[string]string{"customer.test.": testbed.SOA + "@ NS ns1\nns1 A 192.0.2.21\n" + records})
	// Unbound remembers an unresponsive server for a few seconds.
	env.Eventually(testbed.Timeout, "the resolver to reach the customer's name server", func() error {
		out, err := env.runOperatorShell("dig +short customer.test NS; dig +short customer.test SOA; dig +short ns1.customer.test A")
		if strings.Count(out, "\n") != 3 {
			return fmt.Errorf("dig printed %q (error: %v), want three lines", out, err)
		}
		return nil
	})
}

// createSelfSignedCert writes a certificate and key for the load balancer to path. A real operator
// would obtain them elsewhere.
func (env *installGuideEnv) createSelfSignedCert(path string) {
	env.Helper()
	out, err := env.runOperatorShell("mkdir -p " + filepath.Dir(path) +
		"; openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api.p-dns.test -days 1 -keyout key -out cert; cat cert key >" + path)
	if err != nil {
		env.Fatalf("create certificate: %v\n%s", err, out)
	}
}
