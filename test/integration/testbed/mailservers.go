package testbed

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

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
	h.startPostfix(milterFlag(h.T, h.otherExample("--milter")))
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
	h.startPostfix("")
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
	h.Eventually(Timeout, "OpenDKIM to load its table", func() error {
		c, err := net.Dial("tcp", h.Address+":8891")
		if err == nil {
			c.Close()
		} else if !h.externalMilter.IsRunning() {
			return fmt.Errorf("OpenDKIM exited: %w", testnet.ErrStopWaiting)
		}
		return err
	})
	h.startPostfix(guidetest.ReplaceOnce(h.T, milterFlag(h.T, example("--milter")), "127.0.0.1", h.Address))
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
