package testbed

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"

	"authd/test/guidetest"
)

// InstallPostfixScript returns commands that do the work of the install script of Debian's Postfix, for
// an "Internet Site" with the given name. They keep the package's own files, its chroot and its
// self-signed certificate. The settings, such as "inet_protocols=ipv4", are what the test's lab needs.
func InstallPostfixScript(hostname string, settings ...string) string {
	return `(
cd /etc/postfix
cat /usr/share/postfix/main.cf.debian /usr/share/postfix/main.cf.tls >main.cf
cp /usr/share/postfix/master.cf.dist master.cf
echo ` + hostname + ` >/etc/mailname; echo 'postmaster: root' >/etc/aliases
mkdir -p /etc/ssl/certs /etc/ssl/private /var/mail
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=` + hostname + ` \
    -keyout /etc/ssl/private/ssl-cert-snakeoil.key -out /etc/ssl/certs/ssl-cert-snakeoil.pem
postconf -e 'smtpd_relay_restrictions=permit_mynetworks permit_sasl_authenticated defer_unauth_destination' \
    myhostname=` + hostname + ` myorigin=/etc/mailname 'mydestination=$myhostname, localhost' \
    alias_maps=hash:/etc/aliases alias_database=hash:/etc/aliases mailbox_size_limit=0 recipient_delimiter=+ \
    'mynetworks=127.0.0.0/8 [::ffff:127.0.0.0]/104 [::1]/128' maillog_file=/dev/stdout ` + strings.Join(settings, " ") + `
touch -d '1 minute ago' main.cf # Postfix's programs wait while this file is new
postalias /etc/aliases
cd /var/spool/postfix
mkdir -p active bounce corrupt defer deferred flush hold incoming maildrop pid private public saved trace
chown postfix /var/lib/postfix active bounce corrupt defer deferred flush hold incoming maildrop private public saved trace
chgrp postdrop maildrop public; chmod 730 maildrop; chmod 710 public
chmod 700 active bounce corrupt defer deferred flush hold incoming private saved trace
chgrp postdrop /usr/sbin/postdrop; chmod g+s /usr/sbin/postdrop
/usr/lib/postfix/configure-instance.sh - # fills the chroot
)
`
}

// startPostfix starts Debian's Postfix, which relays all mail to the lab's inbox. It connects the
// milter that flag names, or else the agent, and closes the other ways out.
func (h *MailHost) startPostfix(flag string) {
	h.Helper()
	h.milterFlag = flag
	h.Shell(InstallPostfixScript("mx.platform.example", "inet_protocols=ipv4", "inet_interfaces="+h.Address,
		"mynetworks=127.0.0.0/8,192.0.2.0/24", "relayhost=["+InboxAddress+"]", "minimal_backoff_time=1s", "queue_run_delay=1s") +
		"postconf -F pickup/unix/wakeup=1; mkdir " + FreshPostfixDir + "; cp /etc/postfix/{main,master}.cf " + FreshPostfixDir)
	h.RestartPostfix()
	h.Connect("authd agent connect --close")
}

// FreshPostfixDir is where a mail host keeps main.cf and master.cf as they were before authd changed them.
const FreshPostfixDir = "/etc/postfix/fresh"

// milterFlag returns the flag --milter of a guide's command, with its value.
func milterFlag(t testing.TB, command string) string {
	t.Helper()
	return strings.TrimSpace(guidetest.ReplaceOnce(t, command, "authd agent connect", ""))
}

// TryConnect runs an "authd agent connect" for the host's milter, without a terminal, and returns its
// output.
func (h *MailHost) TryConnect(command string) (string, error) {
	command = strings.TrimSpace(command) + " " + h.milterFlag
	out, err := h.Command("bash", "-c", `authd() { "$0" "$@"; }; `+command, h.Binary).CombinedOutput()
	return string(out), err
}

// Connect waits for the host's milter, and runs an "authd agent connect", which must succeed. It then
// restarts Postfix, because a reload does not show when the last process with the old settings is gone.
func (h *MailHost) Connect(command string) {
	h.Helper()
	h.Eventually(Timeout, "the milter on "+h.name(), func() error {
		if out, err := h.TryConnect("authd agent connect --dry-run"); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	if out, err := h.TryConnect("AUTHD_YES=true " + command); err != nil {
		h.Fatalf("%s: %s: %v\n%s", h.name(), command, err, out)
	}
	h.RestartPostfix()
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
