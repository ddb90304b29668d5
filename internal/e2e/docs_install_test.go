package e2e_test

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"authd/zone/zonetest"
)

// startPage is what an operator follows on the first day.
const startPage = "../../docs/install.md"

// maxTyped is how many lines somebody types until a customer's first mail is signed.
const maxTyped = 8

// firstMachine is a machine that has never seen authd. Its owner has the domain acme.example at a DNS provider.
type firstMachine struct {
	*installer
	address  string
	provider *zonetest.Process
	records  string // that the owner entered at the provider
}

// TestStartPageLeadsToSignedMail types what stands in docs/install.md on a fresh machine, and compares what is printed. The DNS provider
// gets the printed records. Then a customer's mail leaves Postfix, and others verify it, from the root servers on.
func TestStartPageLeadsToSignedMail(t *testing.T) {
	if !requirePython(t) || !requireMailServers(t) {
		return
	}
	l := enterLab(t)
	if l == nil || !needsPrograms(t) {
		return
	}
	m := newFirstMachine(l)
	lines := transcript(l, startPage)
	if len(lines) > maxTyped {
		t.Errorf("%s has %d lines to type, more than %d", startPage, len(lines), maxTyped)
	}
	var took time.Duration
	for _, line := range lines {
		_, spent := m.types(line)
		t.Logf("%v: %s", spent.Round(10*time.Millisecond), line.command)
		if strings.HasPrefix(line.command, "authd") {
			took += spent
		}
	}
	t.Logf("authd itself needed %v", took.Round(10*time.Millisecond))
	if took > labStart {
		t.Errorf("authd itself needed %v", took)
	}
	message := m.sends("hello@news.acme.example")
	if err := l.verify("the first mail", message); err != nil {
		t.Errorf("%v\n%s", err, message)
	}
	m.onMachine(checkMilterScript)
	m.startsAgain()
}

// typedLine is a line of a transcript, with what is printed then.
type typedLine struct{ command, prints string }

// transcript are the lines that somebody types on a page, as root.
func transcript(l *lab, page string) (all []typedLine) {
	l.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		l.Fatal(err)
	}
	for _, block := range regexp.MustCompile("(?s)```console\n(.*?)```").FindAllStringSubmatch(string(text), -1) {
		for line := range strings.Lines(block[1]) {
			if command, typed := strings.CutPrefix(line, "# "); typed {
				all = append(all, typedLine{command: strings.TrimSpace(command)})
			} else if len(all) > 0 {
				all[len(all)-1].prints += line
			}
		}
	}
	if len(all) == 0 {
		l.Fatalf("%s has no transcript", page)
	}
	return all
}

// differs stands on a page for what differs each time, perhaps with its beginning.
var differs = regexp.MustCompile(`[A-Z0-9]*…`)

// pattern matches what is printed.
func (t typedLine) pattern() *regexp.Regexp {
	words := strings.Join(strings.Fields(strings.ReplaceAll(t.prints, "(y/n) y", "(y/n)")), " ")
	return regexp.MustCompile("(?s)^" + differs.ReplaceAllString(regexp.QuoteMeta(words), ".*") + "$")
}

func newFirstMachine(l *lab) *firstMachine {
	l.Helper()
	i := &installer{lab: l, source: filepath.Join(l.dir, "source"), hosts: map[string]string{}, page: startPage}
	l.release("packages", "")
	i.write("bin/systemctl", systemctl)
	i.network()
	m := &firstMachine{installer: i, address: "192.0.2.11"}
	m.fresh(m.address)
	m.installsPostfix()
	i.knot("root", "192.0.2.10:53", map[string]string{".": soa + "@ NS a.root.example.\na.root.example. A 192.0.2.10\nexample. NS a.nic.example.\na.nic.example. A 192.0.2.42\n"})
	i.knot("registry", "192.0.2.42:53", map[string]string{"example.": soa + "@ NS a.nic\na.nic A 192.0.2.42\nacme NS ns.acme\nns.acme A 192.0.2.21\n"})
	m.enters("")
	i.unbound(rootHints, "do-ip6: no", "cache-max-negative-ttl: 0")
	return m
}

// fresh is a machine with the package.
func (m *firstMachine) fresh(address string) {
	m.Helper()
	m.machine(address)
	packages, err := filepath.Glob(filepath.Join(m.dir, "dist", "authd-dns_*_amd64.deb"))
	if err != nil || len(packages) != 1 {
		m.Fatal(packages, err)
	}
	m.run("cp", packages[0], m.root(address))
}

// root is the directory of root on a machine, as the lab reaches it.
func (m *firstMachine) root(address string) string { return "/proc/" + m.hosts[address] + "/root/root" }

// installsPostfix gives the machine Debian's Postfix, as its owner has it. It keeps what it would send.
func (m *firstMachine) installsPostfix() {
	m.Helper()
	packages, err := filepath.Abs(mailPackages)
	if err != nil {
		m.Fatal(err)
	}
	root := "/proc/" + m.hosts[m.address] + "/root"
	m.run("sh", "-ec", `cd "$1"; for d in etc usr var; do cp -a "$2/$d/." "$d/"; done
cp -an /usr/lib/x86_64-linux-gnu/lib*.so.* usr/lib/x86_64-linux-gnu/`, "sh", root, packages)
	m.onMachine(`for user in postfix postdrop; do useradd --system --user-group --no-create-home --home-dir /nonexistent $user; done
cat >/etc/postfix/main.cf <<'END'
compatibility_level = 3.6
myhostname = mail.acme.example
inet_protocols = ipv4
maillog_file = /dev/stdout
defer_transports = smtp
END
cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf
postconf -F '*/*/chroot=n'
cd /var/spool/postfix
mkdir -p active bounce corrupt defer deferred flush hold incoming maildrop pid private public saved trace
chown postfix /var/lib/postfix active bounce corrupt defer deferred flush hold incoming maildrop private public saved trace
chgrp postdrop maildrop public; chmod 730 maildrop; chmod 710 public
chmod 700 active bounce corrupt defer deferred flush hold incoming private saved trace`)
	m.start("postfix", m.command("/usr/lib/postfix/sbin/master", "-d", "-c", "/etc/postfix"))
}

// command is a program on the machine.
func (m *firstMachine) command(args ...string) *exec.Cmd {
	return exec.Command(m.program("nsenter"), append([]string{"--target=" + m.hosts[m.address], "--net", "--mount", "--root", "--wd"}, args...)...)
}

// onMachine runs commands that the page leaves to the owner.
func (m *firstMachine) onMachine(commands string) string {
	m.Helper()
	out, err := m.command("bash", "-ec", commands).CombinedOutput()
	if err != nil {
		m.Fatalf("%s: %v\n%s", commands, err, out)
	}
	return string(out)
}

// screen is what a command has printed so far.
type screen struct {
	mu   sync.Mutex // guards text
	text bytes.Buffer
}

func (s *screen) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.Write(p)
}

func (s *screen) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.String()
}

// types types a line of the page, and answers yes to its question. Records that it prints go to the DNS provider. It gives what the
// command printed, and the time that it took without the provider.
func (m *firstMachine) types(line typedLine) (string, time.Duration) {
	m.Helper()
	out, entered := &screen{}, false
	c := m.command("bash", "-c", "cd /root; export PATH=$PATH:/usr/sbin:/sbin; "+line.command)
	c.Stdin, c.Stdout, c.Stderr = strings.NewReader("y\n"), out, out
	began, others := time.Now(), time.Duration(0)
	if err := c.Start(); err != nil {
		m.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- c.Wait() }()
	for running := true; running; {
		select {
		case err := <-ended:
			if err != nil {
				m.Fatalf("%s: %v\n%s", line.command, err, out)
			}
			running = false
		case <-time.After(20 * time.Millisecond):
		case <-time.After(labStart):
			m.Fatalf("%s has not ended:\n%s", line.command, out)
		}
		if found := printedRecords(out.String()); found != "" && !entered && (!running || strings.Contains(out.String(), "Waiting for them")) {
			entered = true
			from := time.Now()
			m.enters(found)
			others += time.Since(from)
		}
	}
	took := time.Since(began) - others
	if printed := strings.Join(strings.Fields(out.String()), " "); !line.pattern().MatchString(printed) {
		m.Errorf("%s has for %q:\n%s\nIt prints:\n%s", m.page, line.command, line.prints, out)
	}
	return out.String(), took
}

var printedRecord = regexp.MustCompile(`(?m)^  (\S+\.) +(NS|A|AAAA|CNAME) +(\S+)(?: +\(was .*)?$`)

// printedRecords are those that a command wants at the DNS provider.
func printedRecords(text string) (all string) {
	for _, r := range printedRecord.FindAllStringSubmatch(text, -1) {
		all += strings.Join(r[1:], " ") + "\n"
	}
	return all
}

// enters adds records at the DNS provider of acme.example. They replace those with the same names and types.
func (m *firstMachine) enters(records string) {
	m.Helper()
	if m.provider != nil {
		m.provider.SignalAndWait(syscall.SIGKILL)
	}
	kept := ""
	for old := range strings.Lines(m.records) {
		if set := old[:strings.LastIndex(old, " ")+1]; !strings.Contains("\n"+records, "\n"+set) {
			kept += old
		}
	}
	m.records = kept + records
	m.provider = m.knot("provider", "192.0.2.21:53", map[string]string{"acme.example.": soa + "@ NS ns\nns A 192.0.2.21\n" + m.records})
}

// sends sends mail from a customer's address, and gives the message as Postfix would send it.
func (m *firstMachine) sends(from string) (message []byte) {
	m.Helper()
	m.onMachine("printf 'From: " + from + "\\nTo: " + recipient + "\\nSubject: First\\n\\nHello\\n' | /usr/sbin/sendmail -f " + from + " " + recipient)
	m.eventually(labSettle, "the message in Postfix's queue", func() error {
		out, err := m.command("bash", "-ec", `id=$(/usr/sbin/postqueue -j | sed -n 's/.*"queue_name": "deferred", "queue_id": "\([^"]*\)".*/\1/p'); [ -n "$id" ]; /usr/sbin/postcat -hb -q $id`).Output()
		message = bytes.ReplaceAll(out, []byte("\n"), []byte("\r\n"))
		return err
	})
	return message
}

// startsAgain types "authd start" again. It changes nothing, and refuses another zone.
func (m *firstMachine) startsAgain() {
	m.Helper()
	if out := m.onMachine("authd start"); !strings.Contains(out, "public DNS delegates p.acme.example here") || strings.Contains(out, "Waiting") {
		m.Error(out)
	}
	out, err := m.command("bash", "-c", "authd start other.example --yes").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "has started with p.acme.example already") {
		m.Errorf("%v %s", err, out)
	}
}
