package deploy

import (
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"authd/test/guidetest"
	"authd/test/testnet"
)

// hasNoAgentScript fails if the machine has an agent's token.
const hasNoAgentScript = "test ! -e /etc/authd-dns-agent/token"

// checkAgentIsolationScript fails unless the machine's agent is isolated from its node. It finds
// the running agent, and then probes access with the same user and groups.
const checkAgentIsolationScript = `set -x
for attempt in $(seq 300); do
    for p in /proc/[0-9]*; do
        if [ $p/root/etc -ef /etc ] && tr '\0' ' ' <$p/cmdline | grep -q '^[^ ]*authd[^ ]* agent run --config'; then pid=$p; fi
    done 2>/dev/null
    if [ -n "$pid" ] && (: </dev/tcp/127.0.0.1/8891) 2>/dev/null; then break; fi
    sleep 0.1
done
uid=$(awk '/^Uid:/ {print $3}' $pid/status) gid=$(awk '/^Gid:/ {print $3}' $pid/status)
[ $uid != 0 ]
[ $gid != 0 ]
grep -Eq "^Groups:\s*($gid)?\s*$" $pid/status
agent="setpriv --reuid $uid --regid $gid --clear-groups"
fails() { if "$@"; then exit 1; fi; }
cd /etc/authd-dns-agent

test -s /etc/authd-dns/kek
fails $agent cat /etc/authd-dns/kek
fails $agent cat /etc/authd-dns/authority.pem
ready="curl -sf --unix-socket /var/lib/authd-dns/api.sock http://localhost/v1/tokens"
$ready
fails $agent $ready
fails grep -rqFf token /etc/authd-dns /var/lib/authd-dns
fails setpriv --reuid 65534 --regid 65534 --clear-groups cat token

api=$(sed -n 's/^nodes = \["\([^"]*\)".*/\1/p' agent.toml)
$agent sh -c 'curl -sf --cacert ca.pem -H "Authorization: Bearer $(cat token)" $0/v1/tokens/self' \
    $api | grep '"role": *"signer"'
`

// agentCannotEditScript fails if the agent can change its own configuration.
const agentCannotEditScript = `cd /etc/authd-dns-agent
for file in . *; do runuser -u authd-dns-agent -- test ! -w $file -a ! -O $file; done`

// checkKeepsRootsSecretsScript gives a copy of the agent's files to the agent's user, who then names a
// token that only root may read. It fails if "authd agent check" reads that token.
const checkKeepsRootsSecretsScript = `cp -a /etc/authd-dns-agent /etc/owned; chown -R authd-dns-agent: /etc/owned
check="authd agent check --config /etc/owned/agent.toml"
$check
install -m 600 /etc/owned/token /etc/secret
runuser -u authd-dns-agent -- ln -sf /etc/secret /etc/owned/token
if $check >/etc/owned.out 2>&1; then exit 1; fi
grep 'token.*permission denied' /etc/owned.out`

// protectAgentFilesCommands returns the guide's commands that set who may access the agent's files.
func protectAgentFilesCommands(l *testnet.Lab) string {
	l.Helper()
	commands, _, _ := strings.Cut(guidetest.Example(l, "../../../docs/how-to/mail-servers.md", "chown -R"), "systemctl")
	return commands
}

// startAgentOnNode follows docs/how-to/mail-servers.md on the current machine, which is a node.
func (env *freshHostEnv) startAgentOnNode() {
	env.Helper()
	env.runOnMachine(env.adaptCommands(`apt-get install -y /root/authd-dns-agent_*_amd64.deb
cd /etc/authd-dns-agent
` + commandsInSection(env.Lab, "../../../docs/how-to/mail-servers.md", "## 1. Create a token")[0] + `
cp /etc/authd-dns/ca.pem .
sed -i 's|^nodes = .*|nodes = ["https://` + env.address + `:8301"]|' agent.toml
` + protectAgentFilesCommands(env.Lab) + `mv signer.token token
systemctl enable --now authd-dns-agent`))
	env.runOnMachine(checkAgentIsolationScript)
	env.runOnMachine(agentCannotEditScript)
}

func TestInitWaitsForAgentPackageUnderSystemd(t *testing.T) {
	requireSystemd(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	makeReleaseWithTags(l, "packages", "")
	env := newSystemdEnv(l)
	env.startFreshMachine(env.address)
	const create = "authd init p.acme.example --yes --no-wait"
	out := env.runOnMachine("dpkg -i /root/authd-dns_*.deb; ! " + create)
	if !strings.Contains(out, "the package authd-dns-agent is missing") {
		t.Errorf("%s does not name the missing package:\n%s", create, out)
	}
	env.runOnMachine("dpkg -i /root/authd-dns-agent_*.deb; umask 077; " + create)
	env.runOnMachine(checkAgentIsolationScript)
	// The unit hides the node's files, whichever user a drop-in chooses.
	env.runOnMachine("test ! -e /proc/$(systemctl show --value -p MainPID authd-dns-agent)/root/etc/authd-dns/kek")
}

// TestInitAvoidsTakenMilterPorts runs "authd init" on a machine where other programs have the
// milter's usual port and the next one.
func TestInitAvoidsTakenMilterPorts(t *testing.T) {
	opendkim := testnet.RequirePrograms(t, "opendkim")[0]
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	env := newHostWithProgram(l)
	env.runOnMachine("useradd --system --user-group authd-dns-agent; mkdir /etc/authd-dns-agent")
	var milters []*testnet.Process
	for port := 8891; port <= 8899; port++ {
		name := fmt.Sprint("opendkim-", port)
		host := []string{"0.0.0.0", "127.0.0.1"}[port%2]
		config := l.WriteFile(name+".conf", fmt.Sprintf("Mode v\nSocket inet:%d@%s\n", port, host))
		milters = append(milters, l.Start(name, exec.Command("nsenter", "--target="+env.namespacePIDByAddress[env.address],
			"--net", opendkim, "-f", "-x", config)))
		env.waitOnMachine(fmt.Sprint(": </dev/tcp/127.0.0.1/", port))
	}
	const create = "authd init p.acme.example --yes --no-wait"
	env.runTranscriptCommand(transcriptCommand{expectFailure(create), "…ports 8891 to 8899…Free one…"})
	env.runOnMachine(hasNoAgentScript)

	for _, p := range milters[2:] {
		p.SignalAndWait(syscall.SIGKILL)
	}
	env.runTranscriptCommand(transcriptCommand{create, "…another program has port 8891…listens at 127.0.0.1:8893…"})
	env.waitOnMachine("authd agent check; : </dev/tcp/127.0.0.1/8893")

	// Without a pool, the command sets up the agent again. It must not avoid its own agent's port.
	const printConfig = "cat /etc/authd-dns-agent/agent.toml"
	want := env.runOnMachine(printConfig)
	out := env.runOnMachine("authd pool delete default --yes; " + create + "; authd pool show default")
	if got := env.runOnMachine(printConfig); got != want || strings.Contains(out, "another program") {
		t.Errorf("a second %s printed:\n%s\nand changed agent.toml from\n%s\nto\n%s", create, out, want, got)
	}
}

// addOwnCertificate follows "Certificates" in docs/how-to/operations.md on the current machine,
// which "authd init" has set up. The agent and the backups must keep working.
func (env *freshHostEnv) addOwnCertificate() {
	env.Helper()
	commands := commandsInSection(env.Lab, operationsDocPath, "## Certificates")
	install, configure := commands[0], commands[1]
	issue := func(names string) {
		env.Run("sh", "-ec", `cd $0
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj '/CN=Public CA' -addext subjectAltName=$1 \
    -keyout privkey.pem -out fullchain.pem`, env.rootHomeDir(env.address), names)
		env.runOnMachine("cd /root; " + install + "\n" + stopNodeScript)
	}
	const useName = "curl -sSf --cacert /root/fullchain.pem --resolve api.acme.example:8301:127.0.0.1 " +
		"https://api.acme.example:8301/ready"
	const checkAgent = "authd agent check | grep 'signed a test message'; authd agent check"

	issue("DNS:api.acme.example")
	env.runOnMachine(configure + "\nrm /run/stopped")
	env.waitOnMachine(useName)
	env.waitOnMachine(checkAgent)
	env.runOnMachine("authd token add --role backup --save /root/backup.token\n" +
		"authd backup save /root/test.snapshot --token-file /root/backup.token " +
		"--addr https://127.0.0.1:8301 --ca-file /etc/authd-dns/ca.pem")

	// A certificate that lists the agent's address reaches the agent. The check's advice must help.
	issue("DNS:api.acme.example,IP:" + env.address)
	env.runOnMachine("rm /run/stopped")
	env.waitOnMachine(useName)
	const advice = `from "Public CA", not from the cluster's CA`
	if out := env.runOnMachine("! authd agent check"); !strings.Contains(out, advice) {
		env.Errorf("authd agent check printed %q, want %q", out, advice)
	}
	env.runOnMachine("cat /root/fullchain.pem >>/etc/authd-dns-agent/ca.pem")
	env.waitOnMachine(checkAgent)
}
