package testbed

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"authd/test/guidetest"
	"authd/test/testnet"
)

// mailPackagesDir is where "make programs" unpacks Debian's mail server packages.
const mailPackagesDir = ".tools/mailservers"

// A MailHost simulates a machine that runs a mail server and the agent. It is a mount namespace in
// which Debian's mail packages overlay the real file system. Files written there are discarded when
// the test ends.
type MailHost struct {
	*Cluster
	Software string // as given to [StartMailHost]
	Address  string // IP address of the mail server and the agent
	TokenID  string // ID of the agent's token

	agentUser          string // user that runs the agent
	namespaceHolderPID string // process that keeps the mount namespace alive
	agent              *testnet.Process
	postfix            *testnet.Process
	externalMilter     *testnet.Process // signs for Postfix if the agent does not
	milterFlag         string           // names externalMilter to "authd agent connect"
	keyFilesScript     string           // if not empty, it runs examples/keyfiles in place of the agent
}

// mailHostSetupScript prepares the mount namespace of a MailHost. $1 is its state directory and $2
// the directory of the packages. The remaining arguments are the users that the packages' install
// scripts would create.
const mailHostSetupScript = `set -e
read -r pid rest </proc/self/stat
state=$1; packages=$2; shift 2
mkdir -p $state; mount -t tmpfs tmpfs $state
for d in etc usr var; do
    mkdir -p $state/$d/new $state/$d/work
    files=$packages/$d
    # Linux refuses a layer that lies in another one, as in a checkout below /var/lib or /usr/src.
    case $files in /$d/*) cp -a $files $state/$d/files; files=$state/$d/files; esac
    mount -t overlay overlay -o lowerdir=$files:/$d,upperdir=$state/$d/new,workdir=$state/$d/work /$d
done
mount -t tmpfs tmpfs /run; mount -t proc proc /proc
for user; do
    groupadd --system --force $user # postdrop exists as a group if Postfix is installed
    id $user >/dev/null 2>&1 || useradd --system --gid $user --no-create-home --home-dir /nonexistent $user
done
rm -f /etc/resolv.conf; echo nameserver 192.0.2.100 >/etc/resolv.conf
for d in /etc/authd-dns-agent /var/lib/authd-dns-agent /run/authd-dns-agent; do install -d -m 700 -o $1 -g $1 $d; done
echo $pid >$state.new; mv $state.new $state.pid
exec sleep infinity
`

// RequireMailServers checks that the mail server packages are installed and that the test runs as
// root. Otherwise it fails the test, or skips it without the tag integration.
func RequireMailServers(t *testing.T) {
	t.Helper()
	if _, err := os.Stat(sourcePath(t, mailPackagesDir)); err != nil {
		testnet.SkipOrFail(t, "%v: make programs", err)
	}
	if os.Getuid() != 0 {
		testnet.SkipOrFail(t, "mail servers need several users: run as root")
	}
}

// StartMailHost starts a machine at an address in 127.0.0.0/8. Its mail server is configured as
// docs/how-to or examples/keyfiles describes, and relays all mail to
// [InboxAddress]. The software is one of these:
//
//	milter    Postfix, with the agent as its milter
//	rspamd    Postfix, with an rspamd that gets its keys from the agent
//	opendkim  Postfix, with an OpenDKIM that gets its keys from examples/keyfiles
//	exim      Exim, which gets its keys from the agent
//	verifier  no mail server, but an rspamd that verifies, and the user for OpenDKIM
//	idle      nothing but the user for Exim
func StartMailHost(c *Cluster, software, address string) *MailHost {
	c.Helper()
	h := &MailHost{Cluster: c, Software: software, Address: address}
	switch software {
	case "milter":
		h.boot("authd-dns-agent", "postfix", "postdrop")
		h.startMilterWithPostfix()
	case "rspamd":
		h.boot("authd-dns-agent", "_rspamd", "postfix", "postdrop")
		h.startRspamdWithPostfix()
	case "opendkim":
		h.boot("opendkim", "postfix", "postdrop")
		h.startOpenDKIMWithPostfix()
	case "exim":
		h.boot("authd-dns-agent", "Debian-exim")
		h.startExim()
	case "verifier":
		h.boot("_rspamd", "opendkim")
		h.WriteHostFile("/etc/rspamd/local.d/dkim_signing.conf", "enabled = false;")
		h.startRspamd()
	case "idle":
		h.boot("Debian-exim")
	default:
		c.Fatalf("unknown software %q", software)
	}
	return h
}

// name distinguishes the host from others in file names and messages.
func (h *MailHost) name() string { return h.Software + "-" + h.Address }

// boot creates the host with the given system users. The first of them will run the agent.
func (h *MailHost) boot(users ...string) {
	h.Helper()
	h.agentUser = users[0]
	packages := sourcePath(h.T, mailPackagesDir)
	h.Run("ip", "addr", "add", h.Address+"/8", "dev", "lo")
	stateDir := filepath.Join(h.Dir, "host-"+h.name())
	args := []string{"--mount", "--propagation", "private", "bash",
		"-c", mailHostSetupScript, "bash", stateDir, packages}
	p := h.Start("host-"+h.name(), exec.Command(h.ProgramPath("unshare"), append(args, users...)...))
	h.Eventually(Timeout, "mail host "+h.name(), func() error {
		pid, err := os.ReadFile(stateDir + ".pid")
		if err != nil && !p.IsRunning() {
			return fmt.Errorf("process exited: %w", testnet.ErrStopWaiting)
		}
		h.namespaceHolderPID = strings.TrimSpace(string(pid))
		return err
	})
}

// Path returns the path through which the test can access a file of the mail host.
func (h *MailHost) Path(name string) string {
	return "/proc/" + h.namespaceHolderPID + "/root" + name
}

// WriteHostFile writes a file on the mail host.
func (h *MailHost) WriteHostFile(path, text string) {
	h.Helper()
	if err := os.WriteFile(h.Path(path), []byte(text), 0o644); err != nil {
		h.Fatal(err)
	}
}

// Command returns a command that runs on the mail host.
func (h *MailHost) Command(args ...string) *exec.Cmd {
	return exec.Command(h.ProgramPath("nsenter"),
		append([]string{"--mount=/proc/" + h.namespaceHolderPID + "/ns/mnt"}, args...)...)
}

// Shell runs shell commands on the mail host and fails the test if one fails.
func (h *MailHost) Shell(commands string) {
	h.Helper()
	if out, err := h.Command("bash", "-ec", commands).CombinedOutput(); err != nil {
		h.Fatalf("%s: %s: %v\n%s", h.name(), commands, err, out)
	}
}

// startAgent starts the agent with the configuration in docs/how-to/mail-servers.md, followed by
// extraConfig.
func (h *MailHost) startAgent(extraConfig string) {
	h.Helper()
	config := h.example("nodes = [") + extraConfig
	for from, to := range map[string]string{
		"https://192.0.2.11:8301": h.APIURL(1),
		"https://192.0.2.12:8301": h.APIURL(2),
		"https://192.0.2.13:8301": h.APIURL(3),
	} {
		config = guidetest.ReplaceOnce(h.T, config, from, to)
	}
	h.WriteHostFile("/etc/authd-dns-agent/agent.toml", config)
	h.installCA()
	h.ReplaceAgentToken()
}

// startAgentWithSecret starts an agent that serves keys, as docs/how-to/other-signers.md says.
func (h *MailHost) startAgentWithSecret() {
	h.Helper()
	h.Shell(h.otherExample("openssl rand"))
	h.startAgent(guidetest.ReplaceOnce(h.T, h.otherExample("client_token_file"), "127.0.0.1", h.Address))
}

// installCA gives the agent the certificate of the cluster's CA.
func (h *MailHost) installCA() {
	h.Helper()
	ca, err := os.ReadFile(h.CAFile())
	if err != nil {
		h.Fatal(err)
	}
	h.WriteHostFile("/etc/authd-dns-agent/ca.pem", string(ca))
}

// ReplaceAgentToken creates a new token for the agent and restarts the agent.
func (h *MailHost) ReplaceAgentToken() {
	h.Helper()
	var created struct {
		Secret  string
		Details struct{ ID string }
	}
	request := map[string]any{
		"role":            "signer",
		"enforces_from":   true,
		"allowed_subnets": []string{"127.0.0.0/8"},
		"note":            h.name(),
	}
	h.Request(1, "POST", "/v1/tokens?wait=propagated", request, &created)
	h.TokenID = created.Details.ID
	h.WriteHostFile("/etc/authd-dns-agent/token", created.Secret)
	h.RestartAgent()
}

// StopAgent stops the agent if it runs.
func (h *MailHost) StopAgent() {
	if h.agent != nil {
		h.agent.SignalAndWait(syscall.SIGTERM)
		h.agent = nil
	}
}

// RestartAgent stops the agent if it runs, and starts it.
func (h *MailHost) RestartAgent() {
	h.Helper()
	h.StopAgent()
	h.Shell("chmod 600 /etc/authd-dns-agent/*; chown " + h.agentUser + " /etc/authd-dns-agent/*")
	asUser := []string{"setpriv", "--reuid", h.agentUser, "--regid", h.agentUser, "--clear-groups"}
	command := []string{h.Binary, "agent", "run"}
	if h.keyFilesScript != "" {
		command = []string{"sh", "-ec", h.keyFilesScript}
	}
	h.agent = h.Start("agent-"+h.name(), h.Command(append(asUser, command...)...))
}
