package e2e_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"authd/test/testnet"
)

// mailPackagesDir is where "make programs" unpacks Debian's mail server packages.
const mailPackagesDir = "../../.tools/mailservers"

// signingDocPath is the document that shows how to configure each mail server. Lab tests take their
// configurations from it.
const signingDocPath = "../../docs/how-to/mail-servers.md"

// keyFilesDocPath is like signingDocPath, for OpenDKIM.
const keyFilesDocPath = "../../examples/keyfiles/README.md"

// A mailHost simulates a machine that runs a mail server and the agent. It is a mount namespace in
// which Debian's mail packages overlay the real file system. Files written there are discarded when
// the test ends.
type mailHost struct {
	*internetEnv
	name               string
	address            string // IP address of the mail server and the agent
	agentUser          string // user that runs the agent
	namespaceHolderPID string // process that keeps the mount namespace alive

	sendmailPath      string // path of the sendmail command
	agent             *testnet.Process
	postfix           *testnet.Process
	externalMilter    *testnet.Process // signs for Postfix if the agent does not
	agentTokenID      string           // ID of the agent's token
	keyFilesScript    string           // if not empty, it runs examples/keyfiles in place of the agent
	usesRemoteSigning bool             // new tokens cannot fetch private keys
}

// mailHostSetupScript prepares the mount namespace of a mailHost. $1 is its state directory and $2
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

// requireMailServers checks that the mail server packages are installed and that the test runs as
// root. Otherwise it fails the test, or skips it in short mode.
func requireMailServers(t *testing.T) {
	t.Helper()
	if _, err := os.Stat(mailPackagesDir); err != nil {
		testnet.FailUnlessShort(t, "%v: make programs", err)
	}
	if os.Getuid() != 0 {
		testnet.FailUnlessShort(t, "mail servers need several users: run as root")
	}
}

// newMailHost creates a mail host with the given IP address and system users. The first user will
// run the agent.
func (env *internetEnv) newMailHost(name, address string, users ...string) *mailHost {
	env.Helper()
	h := &mailHost{
		internetEnv:  env,
		name:         name,
		address:      address,
		agentUser:    users[0],
		sendmailPath: "/usr/sbin/sendmail",
	}
	packages, err := filepath.Abs(mailPackagesDir)
	if err != nil {
		env.Fatal(err)
	}
	env.runProgram("ip", "addr", "add", address+"/8", "dev", "lo")
	stateDir := filepath.Join(env.lab.dir, "host-"+name)
	args := []string{"--mount", "--propagation", "private", "bash",
		"-c", mailHostSetupScript, "bash", stateDir, packages}
	p := env.startProcess("host-"+name, exec.Command(env.requiredProgramPath("unshare"), append(args, users...)...))
	env.eventually(labSettleTimeout, "mail host "+name, func() error {
		pid, err := os.ReadFile(stateDir + ".pid")
		if err != nil && !p.IsRunning() {
			return fmt.Errorf("process exited: %w", testnet.ErrStopWaiting)
		}
		h.namespaceHolderPID = strings.TrimSpace(string(pid))
		return err
	})
	return h
}

// pathFromOutside returns the path through which the test can access a file of the mail host.
func (h *mailHost) pathFromOutside(name string) string {
	return "/proc/" + h.namespaceHolderPID + "/root" + name
}

// writeHostFile writes a file on the mail host.
func (h *mailHost) writeHostFile(path, text string) {
	h.Helper()
	if err := os.WriteFile(h.pathFromOutside(path), []byte(text), 0o644); err != nil {
		h.Fatal(err)
	}
}

// hostCommand returns a command that runs on the mail host.
func (h *mailHost) hostCommand(args ...string) *exec.Cmd {
	return exec.Command(h.requiredProgramPath("nsenter"),
		append([]string{"--mount=/proc/" + h.namespaceHolderPID + "/ns/mnt"}, args...)...)
}

// runShell runs shell commands on the mail host and fails the test if one fails.
func (h *mailHost) runShell(commands string) {
	h.Helper()
	if out, err := h.hostCommand("bash", "-ec", commands).CombinedOutput(); err != nil {
		h.Fatalf("%s: %s: %v\n%s", h.name, commands, err, out)
	}
}

// startAgent starts the agent with the configuration in docs/how-to/mail-servers.md, followed by
// extraConfig.
func (h *mailHost) startAgent(extraConfig string) {
	h.Helper()
	config := signingDocExample(h.lab, "nodes = [") + extraConfig
	for from, to := range map[string]string{
		"https://192.0.2.11:8301": h.apiURL(1),
		"https://192.0.2.12:8301": h.apiURL(2),
		"https://192.0.2.13:8301": h.apiURL(3),
		"127.0.0.1:8200":          h.address + ":8200",
	} {
		config = replaceOnce(h.lab, config, from, to)
	}
	h.writeHostFile("/etc/authd-dns-agent/agent.toml", config)
	h.installCA()
	h.replaceAgentToken()
}

// installCA gives the agent the certificate of the cluster's CA.
func (h *mailHost) installCA() {
	h.Helper()
	ca, err := os.ReadFile(h.caFile())
	if err != nil {
		h.Fatal(err)
	}
	h.writeHostFile("/etc/authd-dns-agent/ca.pem", string(ca))
}

// replaceAgentToken creates a new token for the agent and restarts the agent.
func (h *mailHost) replaceAgentToken() {
	h.Helper()
	var created struct {
		Secret  string
		Details struct{ ID string }
	}
	request := map[string]any{
		"role":            "signer",
		"enforces_from":   true,
		"allowed_subnets": []string{"127.0.0.0/8"},
		"note":            h.name,
	}
	if h.usesRemoteSigning {
		request["key_location"] = "nodes"
	}
	h.mustRequest(1, "POST", "/v1/tokens?wait=propagated", request, &created)
	h.agentTokenID = created.Details.ID
	h.writeHostFile("/etc/authd-dns-agent/token", created.Secret)
	h.restartAgent()
}

func (h *mailHost) restartAgent() {
	h.Helper()
	if h.agent != nil {
		h.agent.SignalAndWait(syscall.SIGTERM)
	}
	h.runShell("chmod 600 /etc/authd-dns-agent/*; chown " + h.agentUser + " /etc/authd-dns-agent/*")
	command := []string{h.binary, "agent", "run"}
	if h.keyFilesScript != "" {
		command = []string{"sh", "-ec", h.keyFilesScript}
	}
	h.agent = h.startProcess("agent-"+h.name, h.commandAsAgentUser(command...))
}

// setOfflineKeyCacheTime sets how long the agent may keep keys while no node is reachable, and
// restarts the agent.
func (h *mailHost) setOfflineKeyCacheTime(duration string) {
	h.Helper()
	h.runShell(`sed -i '1i cache_ttl = "` + duration + `"' /etc/authd-dns-agent/agent.toml`)
	h.restartAgent()
}

// commandAsAgentUser is like hostCommand, but the command runs as the agent's user.
func (h *mailHost) commandAsAgentUser(args ...string) *exec.Cmd {
	return h.hostCommand(append([]string{"setpriv", "--reuid", h.agentUser, "--regid", h.agentUser, "--clear-groups"},
		args...)...)
}

// signingDocExample returns the only example in docs/how-to/mail-servers.md that contains substr.
func signingDocExample(l *lab, substr string) string {
	l.Helper()
	return docExample(l, signingDocPath, substr)
}

// docExample returns the indented example that contains substr in the Markdown file at path. It
// fails the test unless there is exactly one.
func docExample(l *lab, path, substr string) string {
	l.Helper()
	page, err := os.ReadFile(path)
	if err != nil {
		l.Fatal(err)
	}
	var found []string
	for _, paragraph := range strings.Split("\n"+string(page), "\n\n") {
		if strings.HasPrefix(paragraph, " ") && strings.Contains(paragraph, substr) {
			found = append(found, strings.ReplaceAll("\n"+paragraph, "\n    ", "\n")[1:]+"\n")
		}
	}
	if len(found) != 1 {
		l.Fatalf("%s has %d examples containing %q, want 1", path, len(found), substr)
	}
	return found[0]
}

// replaceOnce replaces from with to in text. It fails the test unless from occurs exactly once.
func replaceOnce(l *lab, text, from, to string) string {
	l.Helper()
	if strings.Count(text, from) != 1 {
		l.Fatalf("want exactly one occurrence of %q in:\n%s", from, text)
	}
	return strings.Replace(text, from, to, 1)
}

// startPostfix starts a Postfix that passes mail through the given milter, configured as in
// docs/how-to/mail-servers.md, and relays it to the lab's inbox.
func (h *mailHost) startPostfix(milter string) {
	h.Helper()
	config := replaceOnce(h.lab, signingDocExample(h.lab, "# /etc/postfix/main.cf"), "inet:127.0.0.1:8891", milter)
	h.writeHostFile("/etc/postfix/main.cf", config+fmt.Sprintf(`compatibility_level = 3.6
inet_protocols = ipv4
inet_interfaces = %s
mynetworks = 127.0.0.0/8 192.0.2.0/24
mydestination =
relayhost = [%s]
maillog_file = /dev/stdout
minimal_backoff_time = 1s
queue_run_delay = 1s
`, h.address, inboxAddress))
	// Do the work of the package's install script.
	h.runShell(`cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf
postconf -F '*/*/chroot=n' pickup/unix/wakeup=1
cd /var/spool/postfix
mkdir -p active bounce corrupt defer deferred flush hold incoming maildrop pid private public saved trace
chown postfix /var/lib/postfix active bounce corrupt defer deferred flush hold incoming maildrop private public saved trace
chgrp postdrop maildrop public; chmod 730 maildrop; chmod 710 public
chmod 700 active bounce corrupt defer deferred flush hold incoming private saved trace`)
	h.restartPostfix()
}

// restartPostfix stops all Postfix processes, if any are running, and starts Postfix again.
func (h *mailHost) restartPostfix() {
	h.Helper()
	if h.postfix != nil {
		h.postfix.SignalAndWait(syscall.SIGTERM)
		// The child processes exit a little later. Until then, they would accept connections meant
		// for the new Postfix.
		group := -h.postfix.Cmd.Process.Pid
		h.eventually(labSettleTimeout, "Postfix to exit on "+h.name, func() error {
			_, _ = syscall.Wait4(group, nil, syscall.WNOHANG, nil) // the test is process 1 and must reap orphans
			if err := syscall.Kill(group, 0); err != syscall.ESRCH {
				return fmt.Errorf("process group still exists (kill returned %v)", err)
			}
			return nil
		})
	}
	h.postfix = h.startProcess("postfix-"+h.name,
		h.hostCommand("/usr/lib/postfix/sbin/master", "-d", "-c", "/etc/postfix"))
	h.eventually(labStartTimeout, "Postfix on "+h.name, func() error {
		c, err := net.Dial("tcp", h.address+":25")
		if err == nil {
			c.Close()
		}
		return err
	})
}

// startRspamdWithPostfix starts the agent, an rspamd that signs with the agent's keys, and Postfix.
func (h *mailHost) startRspamdWithPostfix() {
	h.Helper()
	h.startAgent("")
	for _, file := range []string{"dkim_signing.conf", "force_actions.conf"} {
		config := signingDocExample(h.lab, "# local.d/"+file)
		config = strings.Replace(config, "127.0.0.1:8200", h.address+":8200", 1)
		h.writeHostFile("/etc/rspamd/local.d/"+file, config)
	}
	h.writeHostFile("/etc/rspamd/rspamd.local.lua", strings.Replace(signingDocExample(h.lab,
		"-- /etc/rspamd/rspamd.local.lua"), "127.0.0.1:8200", h.address+":8200", 1))
	h.startRspamd()
	h.startPostfix("inet:127.0.0.1:11332")
}

// startRspamd starts rspamd with only its DKIM modules, because the others take minutes to load.
func (h *mailHost) startRspamd() {
	h.Helper()
	h.writeHostFile("/etc/rspamd/tlds", "test\nexample\n")
	h.writeHostFile("/etc/rspamd/local.d/options.inc",
		`filters = "dkim"; url_tld = "/etc/rspamd/tlds"; disable_hyperscan = true;`)
	h.writeHostFile("/etc/rspamd/local.d/logging.inc", `type = "console"; level = "notice";`)
	h.writeHostFile("/etc/rspamd/rspamd.conf.local", `lang_detection { languages = "/nonexistent/*"; }`)
	h.runShell(`for m in /etc/rspamd/modules.d/*.conf; do
    m=${m##*/}
    case $m in dkim.conf|dkim_signing.conf|force_actions.conf) ;; *) echo 'enabled = false;' >/etc/rspamd/override.d/$m ;; esac
done
install -d -o _rspamd -g _rspamd /run/rspamd /var/lib/rspamd /var/log/rspamd`)
	h.externalMilter = h.startProcess("rspamd", h.hostCommand("rspamd", "-f", "-u", "_rspamd", "-g", "_rspamd"))
}

// startMilterWithPostfix starts Postfix with the agent as its signing milter.
func (h *mailHost) startMilterWithPostfix() {
	h.Helper()
	h.startAgent("\n" + replaceOnce(h.lab, signingDocExample(h.lab, "[milter]"), "127.0.0.1", h.address))
	h.startPostfix("inet:" + h.address + ":8891")
}

// startOpenDKIMWithPostfix starts examples/keyfiles, OpenDKIM and Postfix, as the example's README
// says. The example takes the place of the agent, and shares the paths of its token and CA.
func (h *mailHost) startOpenDKIMWithPostfix() {
	h.Helper()
	example := func(substr string) string { return docExample(h.lab, keyFilesDocPath, substr) }
	h.runProgram("go", "-C", "../../examples", "build", "-buildvcs=false", "-o", h.lab.dir, "./keyfiles")
	h.runShell("install -D " + filepath.Join(h.lab.dir, "keyfiles") + " /usr/local/bin/keyfiles\n" +
		"ln -s authd-dns-agent /etc/keyfiles; install -d -o opendkim -g opendkim /run/opendkim\n" +
		example("install -d"))
	h.keyFilesScript = example("AUTHD_ADDR=")
	for i := 1; i <= numLabNodes; i++ {
		h.keyFilesScript = replaceOnce(h.lab, h.keyFilesScript, fmt.Sprintf("https://192.0.2.1%d:8301", i), h.apiURL(i))
	}
	h.installCA()
	h.replaceAgentToken()
	h.eventually(labStartTimeout, "the table of keys", func() error {
		_, err := os.Stat(h.pathFromOutside("/var/lib/keyfiles/authd-table"))
		return err
	})

	config, err := os.ReadFile(h.pathFromOutside("/etc/opendkim.conf"))
	if err != nil {
		h.Fatal(err)
	}
	h.writeHostFile("/etc/opendkim.conf", string(config)+
		replaceOnce(h.lab, example("# /etc/opendkim.conf"), "@127.0.0.1", "@"+h.address))
	h.externalMilter = h.startProcess("opendkim-"+h.name, h.hostCommand("opendkim", "-f"))
	h.startPostfix("inet:" + h.address + ":8891")
	h.eventually(labStartTimeout, "OpenDKIM to load its table", func() error {
		c, err := net.Dial("tcp", h.address+":8891")
		if err == nil {
			c.Close()
		} else if !h.externalMilter.IsRunning() {
			return fmt.Errorf("OpenDKIM exited: %w", testnet.ErrStopWaiting)
		}
		return err
	})
}

// eximConfig is the format string for an Exim configuration that relays all mail to the lab's
// inbox. Its arguments are the host's address, the inbox's address, and four examples from
// docs/how-to/mail-servers.md.
const eximConfig = `primary_hostname = mx.platform.example
local_interfaces = %[1]s
smtp_accept_max = 0
tls_advertise_hosts =
acl_smtp_rcpt = accept
acl_smtp_data = check_data
%[3]s
begin acl
check_data:
%[4]s
accept
begin routers
%[5]s
all:
  driver = manualroute
  route_list = * %[2]s
  self = send
  transport = internet
begin transports
internet:
  driver = smtp
  allow_localhost
%[6]s
begin retry
* * F,2h,1s
`

// startExim starts the agent and an Exim that asks it for keys.
func (h *mailHost) startExim() {
	h.Helper()
	h.sendmailPath = "/usr/sbin/exim4"
	h.startAgent("")
	macros := replaceOnce(h.lab, signingDocExample(h.lab, "# at the top"), "127.0.0.1", h.address)
	h.writeHostFile("/etc/exim4/exim4.conf",
		fmt.Sprintf(eximConfig, h.address, inboxAddress, macros,
			signingDocExample(h.lab, "# in the ACL of"), signingDocExample(h.lab, "# the first router"),
			signingDocExample(h.lab, "# in the transport")))
	h.runShell(`install -d -o Debian-exim -g Debian-exim /var/spool/exim4 /var/log/exim4`)
	h.startProcess("exim", h.hostCommand("exim4", "-bdf", "-q1s"))
	h.Cleanup(func() {
		if h.Failed() {
			h.Logf("tail of Exim's log:\n%s", testnet.TailFile(h.pathFromOutside("/var/log/exim4/mainlog"), 40))
		}
	})
}
