package testbed

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"authd/test/guidetest"
	"authd/test/testnet"
)

// These documents show how to configure each mail server. Mail hosts take their configurations from
// them.
const (
	signingDocPath      = "docs/how-to/mail-servers.md"
	otherSignersDocPath = "docs/how-to/other-signers.md"
	keyFilesDocPath     = "examples/keyfiles/README.md"
)

// example returns the only example in docs/how-to/mail-servers.md that contains substr.
func (h *MailHost) example(substr string) string {
	h.Helper()
	return guidetest.Example(h.T, sourcePath(h.T, signingDocPath), substr)
}

// otherExample is like [MailHost.example] for docs/how-to/other-signers.md.
func (h *MailHost) otherExample(substr string) string {
	h.Helper()
	return guidetest.Example(h.T, sourcePath(h.T, otherSignersDocPath), substr)
}

// OutgoingPort is the port on which Postfix takes the applications' mail, and has it signed.
const OutgoingPort = "10587"

// SubmissionAddress returns the host and port to which applications submit their mail.
func (h *MailHost) SubmissionAddress() string {
	if h.Software == "exim" {
		return h.Address + ":25"
	}
	return h.Address + ":" + OutgoingPort
}

// startPostfix starts a Postfix that passes outgoing mail through the given milter, configured as in
// docs/how-to/mail-servers.md, and relays it to the lab's inbox.
func (h *MailHost) startPostfix(milter string) {
	h.Helper()
	h.WriteHostFile("/etc/postfix/main.cf", fmt.Sprintf(`compatibility_level = 3.6
inet_protocols = ipv4
inet_interfaces = %s
mynetworks = 127.0.0.0/8 192.0.2.0/24
mydestination =
relayhost = [%s]
maillog_file = /dev/stdout
minimal_backoff_time = 1s
queue_run_delay = 1s
`, h.Address, InboxAddress))
	// Do the work of the package's install script.
	h.Shell(`cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf
postconf -F '*/*/chroot=n' pickup/unix/wakeup=1
cd /var/spool/postfix
mkdir -p active bounce corrupt defer deferred flush hold incoming maildrop pid private public saved trace
chown postfix /var/lib/postfix active bounce corrupt defer deferred flush hold incoming maildrop private public saved trace
chgrp postdrop maildrop public; chmod 730 maildrop; chmod 710 public
chmod 700 active bounce corrupt defer deferred flush hold incoming private saved trace
chgrp postdrop /usr/sbin/postdrop; chmod g+s /usr/sbin/postdrop`)
	h.AddOutgoingPort(milter)
	h.CloseOtherWaysOut()
	h.RestartPostfix()
}

// AddOutgoingPort runs the commands of the first step for Postfix in docs/how-to/mail-servers.md,
// with another milter. They take effect at the next restart.
func (h *MailHost) AddOutgoingPort(milter string) {
	h.Helper()
	h.configurePostfix(guidetest.ReplaceOnce(h.T, h.example("postconf -M"), "inet:127.0.0.1:8891", milter))
}

// CloseOtherWaysOut is like [MailHost.AddOutgoingPort] for the third step.
func (h *MailHost) CloseOtherWaysOut() {
	h.Helper()
	h.configurePostfix(h.example("authorized_submit_users"))
}

// configurePostfix runs the guide's commands, except for the reload at their end. A restart, unlike
// a reload, shows when the last process with the old settings is gone.
func (h *MailHost) configurePostfix(commands string) {
	h.Helper()
	h.Shell(guidetest.ReplaceOnce(h.T, commands, "postfix reload\n", ""))
}

// RestartPostfix stops all Postfix processes, if any are running, and starts Postfix again.
func (h *MailHost) RestartPostfix() {
	h.Helper()
	if h.postfix != nil {
		h.postfix.SignalAndWait(syscall.SIGTERM)
		// The child processes exit a little later. Until then, they would accept connections meant
		// for the new Postfix.
		group := -h.postfix.Cmd.Process.Pid
		h.Eventually(Timeout, "Postfix to exit on "+h.name(), func() error {
			_, _ = syscall.Wait4(group, nil, syscall.WNOHANG, nil) // the test is process 1 and must reap orphans
			if err := syscall.Kill(group, 0); err != syscall.ESRCH {
				return fmt.Errorf("process group still exists (kill returned %v)", err)
			}
			return nil
		})
	}
	h.postfix = h.Start("postfix-"+h.name(),
		h.Command("/usr/lib/postfix/sbin/master", "-d", "-c", "/etc/postfix"))
	h.Eventually(Timeout, "Postfix on "+h.name(), func() error {
		c, err := net.Dial("tcp", h.Address+":25")
		if err != nil {
			return err
		}
		defer c.Close()
		_, err = c.Read(make([]byte, 1)) // Postfix greets only once it has opened all its ports
		return err
	})
}

// WaitForEmptyQueue waits until Postfix has delivered all mail, and any bounces of it.
func (h *MailHost) WaitForEmptyQueue() {
	h.Helper()
	h.Eventually(Timeout, "an empty queue on "+h.name(), func() error {
		// A listing can miss a message that moves between two directories, so there are two.
		out, err := h.Command("sh", "-ec", "postqueue -j; postqueue -j").CombinedOutput()
		if len(out) > 0 {
			return errors.New(string(out))
		}
		return err
	})
}

// startRspamdWithPostfix starts the agent, an rspamd that signs with the agent's keys, and Postfix.
func (h *MailHost) startRspamdWithPostfix() {
	h.Helper()
	h.startAgentWithSecret()
	for _, file := range []string{"dkim_signing.conf", "force_actions.conf"} {
		config := h.otherExample("# local.d/" + file)
		config = strings.Replace(config, "127.0.0.1:8200", h.Address+":8200", 1)
		h.WriteHostFile("/etc/rspamd/local.d/"+file, config)
	}
	h.WriteHostFile("/etc/rspamd/rspamd.local.lua",
		strings.Replace(h.otherExample("-- /etc/rspamd/rspamd.local.lua"), "127.0.0.1:8200", h.Address+":8200", 1))
	// The recipe must also replace an earlier secret.
	h.Shell(`echo 'vault_token = "none";' >>/etc/rspamd/local.d/dkim_signing.conf`)
	h.Shell(h.otherExample("chown root:_rspamd"))
	h.startRspamd()
	h.startPostfix("inet:127.0.0.1:11332")
}

// startRspamd starts rspamd with only its DKIM modules, because the others take minutes to load.
func (h *MailHost) startRspamd() {
	h.Helper()
	h.WriteHostFile("/etc/rspamd/tlds", "test\nexample\n")
	h.WriteHostFile("/etc/rspamd/local.d/options.inc",
		`filters = "dkim"; url_tld = "/etc/rspamd/tlds"; disable_hyperscan = true;`)
	h.WriteHostFile("/etc/rspamd/local.d/logging.inc", `type = "console"; level = "notice";`)
	h.WriteHostFile("/etc/rspamd/rspamd.conf.local", `lang_detection { languages = "/nonexistent/*"; }`)
	h.Shell(`for m in /etc/rspamd/modules.d/*.conf; do
    m=${m##*/}
    case $m in dkim.conf|dkim_signing.conf|force_actions.conf) ;; *) echo 'enabled = false;' >/etc/rspamd/override.d/$m ;; esac
done
install -d -o _rspamd -g _rspamd /run/rspamd /var/lib/rspamd /var/log/rspamd`)
	h.externalMilter = h.Start("rspamd", h.Command("rspamd", "-f", "-u", "_rspamd", "-g", "_rspamd"))
}

// startMilterWithPostfix starts Postfix with the agent as its signing milter.
func (h *MailHost) startMilterWithPostfix() {
	h.Helper()
	h.startAgent("\n" + guidetest.ReplaceOnce(h.T, h.example("[milter]"), "127.0.0.1", h.Address))
	h.startPostfix("inet:" + h.Address + ":8891")
}

// openDKIMScript starts OpenDKIM again after a crash, as Debian's service does. Version 2.11.0 can
// crash if connections arrive while it reloads.
const openDKIMScript = `while :; do
    opendkim -f; status=$?
    [ $status -gt 128 ] || exit $status
    echo "OpenDKIM died of signal $((status - 128))"; sleep 0.1
done`

// startOpenDKIMWithPostfix starts examples/keyfiles, OpenDKIM and Postfix, as the example's README
// says. The example takes the place of the agent, and shares the paths of its token and CA.
func (h *MailHost) startOpenDKIMWithPostfix() {
	h.Helper()
	example := func(substr string) string { return guidetest.Example(h.T, sourcePath(h.T, keyFilesDocPath), substr) }
	h.Run("go", "-C", sourcePath(h.T, "examples"), "build", "-buildvcs=false", "-o", h.Dir, "./keyfiles")
	h.Shell("install -D " + filepath.Join(h.Dir, "keyfiles") + " /usr/local/bin/keyfiles\n" +
		"ln -s authd-dns-agent /etc/keyfiles; install -d -o opendkim -g opendkim /run/opendkim\n" +
		example("install -d"))
	h.keyFilesScript = example("AUTHD_ADDR=")
	for i := 1; i <= NumNodes; i++ {
		h.keyFilesScript = guidetest.ReplaceOnce(h.T, h.keyFilesScript,
			fmt.Sprintf("https://192.0.2.1%d:8301", i), h.APIURL(i))
	}
	h.installCA()
	h.ReplaceAgentToken()
	h.Eventually(Timeout, "the table of keys", func() error {
		_, err := os.Stat(h.Path("/var/lib/keyfiles/authd-table"))
		return err
	})

	config, err := os.ReadFile(h.Path("/etc/opendkim.conf"))
	if err != nil {
		h.Fatal(err)
	}
	h.WriteHostFile("/etc/opendkim.conf", string(config)+
		guidetest.ReplaceOnce(h.T, example("# /etc/opendkim.conf"), "@127.0.0.1", "@"+h.Address))
	h.externalMilter = h.Start("opendkim-"+h.name(), h.Command("sh", "-c", openDKIMScript))
	h.startPostfix("inet:" + h.Address + ":8891")
	h.Eventually(Timeout, "OpenDKIM to load its table", func() error {
		c, err := net.Dial("tcp", h.Address+":8891")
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
// docs/how-to/other-signers.md.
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
func (h *MailHost) startExim() {
	h.Helper()
	h.startAgentWithSecret()
	macros := guidetest.ReplaceOnce(h.T, h.otherExample("# at the top"), "127.0.0.1", h.Address)
	h.WriteHostFile("/etc/exim4/exim4.conf",
		fmt.Sprintf(eximConfig, h.Address, InboxAddress, macros,
			h.otherExample("# in the ACL of"), h.otherExample("# the first router"),
			h.otherExample("# in the transport")))
	h.Shell(h.otherExample("-g Debian-exim"))
	h.Shell(`install -d -o Debian-exim -g Debian-exim /var/spool/exim4 /var/log/exim4`)
	h.Start("exim", h.Command("exim4", "-bdf", "-q1s"))
	h.Cleanup(func() {
		if h.Failed() {
			h.Logf("tail of Exim's log:\n%s", testnet.TailFile(h.Path("/var/log/exim4/mainlog"), 40))
		}
	})
}
