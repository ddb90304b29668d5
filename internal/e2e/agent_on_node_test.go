package e2e_test

import (
	"fmt"
	"strings"
	"testing"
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
const agentCannotEditScript = "cd /etc/authd-dns-agent; runuser -u authd-dns-agent -- test ! -w . -a ! -w agent.toml"

// startAgentOnNode follows docs/how-to/mail-servers.md on the current machine, which is a node.
func (env *freshHostEnv) startAgentOnNode() {
	env.Helper()
	env.runOnMachine(env.adaptCommands(`apt-get install -y /root/authd-dns-agent_*_amd64.deb
cd /etc/authd-dns-agent
` + commandsInSection(env.lab, "../../docs/how-to/mail-servers.md", "## 1. Create a token")[0] + `
cp /etc/authd-dns/ca.pem .
sed -i 's|^nodes = .*|nodes = ["https://` + env.address + `:8301"]|' agent.toml
printf '[milter]\nlisten = ["127.0.0.1:8891"]\n' >>agent.toml
chown -R authd-dns-agent: .
mv signer.token token
systemctl enable --now authd-dns-agent`))
	env.runOnMachine(checkAgentIsolationScript)
}

// TestNodeWithMilterUpgradesUnderSystemd upgrades a single machine on which v0.10.0 has started its
// milter, and takes it back. Mail must be signed after each step, and after each reboot.
func TestNodeWithMilterUpgradesUnderSystemd(t *testing.T) {
	requireSystemd(t)
	l := enterLab(t)
	if l == nil {
		return
	}
	l.makeReleaseWithTags("packages", "")
	env := newSystemdEnv(l)
	env.startFreshMachine(env.address)
	oldPackage, _ := l.oldPackages("")
	l.runProgram("cp", oldPackage, env.rootHomeDir(env.address)+"/authd-dns-old.deb")
	env.runOnMachine(holdOutgoingMailScript + `
cd /root; for name in authd-dns authd-dns-agent; do mv ${name}_*.deb $name.deb; done
apt-get install -y ./authd-dns-old.deb`)
	for _, line := range readInstallTranscript(l, installSteps...)[1:] {
		env.runTranscriptCommand(transcriptCommand{line.command, "…"})
	}
	const setting = `trusted_logins = ["shop"]`
	env.runOnMachine("echo '" + setting + "' >>/etc/authd-dns-milter/milter.toml")
	checkMailAcrossReboot := func(release, unit string) {
		t.Helper()
		env.checkMailIsSigned()
		env.cutPower(env.address)
		env.bootSystemd(env.address)
		env.waitOnMachine(canSendScript)
		env.checkMailIsSigned()
		env.runOnMachine(fmt.Sprintf("[ $(dpkg-query -Wf 'v${Version}' authd-dns) = %s ]; "+runsInstalledProgramScript,
			release, unit))
	}

	upgrade := commandsInSection(l, runbookPath, "## Upgrade")
	if out := env.runOnMachine("! " + upgrade[1]); !strings.Contains(out, "authd was NOT upgraded") {
		t.Errorf("the package does not explain its refusal:\n%s", out)
	}
	checkMailAcrossReboot(oldRelease, "authd-dns-milter")

	milterToken := strings.Fields(env.runOnMachine("authd token list | grep 'milter on node-1'"))[0]
	steps := l.openProcedure(runbookPath, "## Upgrade a node that has a milter", exampleTokenID, milterToken)
	env.runOnMachine(steps.next("apt-get install"))
	env.runOnMachine(steps.next("authd token add"))
	env.runOnMachine(steps.next("systemctl enable"))
	env.waitOnMachine("authd agent check | grep 'signed a test message'")
	env.runOnMachine(steps.next("authd token revoke"))
	env.runOnMachine("grep -xF '" + setting + "' /etc/authd-dns-agent/agent.toml; " + agentCannotEditScript)
	env.runOnMachine(checkAgentIsolationScript)
	env.checkMailIsSigned()

	env.runOnMachine(strings.Join(upgrade[:3], "\n"))
	env.checkMailIsSigned()
	env.runOnMachine(strings.Join(upgrade[4:6], "\n"))
	checkMailAcrossReboot(labRelease, "authd-dns-agent")

	env.runOnMachine(strings.Join(commandsInSection(l, runbookPath, "### Go back to the old release"), "\n"))
	checkMailAcrossReboot(oldRelease, "authd-dns-agent")
	env.runOnMachine("! systemctl is-enabled authd-dns-milter")
}

func TestInitWaitsForAgentPackageUnderSystemd(t *testing.T) {
	requireSystemd(t)
	l := enterLab(t)
	if l == nil {
		return
	}
	l.makeReleaseWithTags("packages", "")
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
