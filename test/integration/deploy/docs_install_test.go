package deploy

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// The guides to installing authd on one machine, and to preparing it for production.
const (
	installDocPath    = "../../../docs/how-to/install.md"
	productionDocPath = "../../../docs/how-to/production.md"
)

// mailPackagesDir is where "make programs" unpacks Debian's mail server packages.
const mailPackagesDir = "../../../.tools/mailservers"

// installSteps are the sections of the first guide that lead to signed mail. The last needs Postfix.
var installSteps = []string{
	"## 1. Start the node", "## 2. Name the host for links", "## 3. Add the first customer", "## 4. Have Postfix sign",
}

// maxInstallCommands limits the number of commands that the guide may need until a customer's first
// message is signed.
const maxInstallCommands = 10

// A freshHostEnv simulates an operator who installs authd on one fresh machine, and who hosts the
// domain acme.example at a DNS provider. Commands run on the machine selected by address.
type freshHostEnv struct {
	*installGuideEnv
	address         string
	resolver        *testnet.Process
	dnsProvider     *testnet.Process
	providerRecords string // added by the operator, in master file format
}

// TestInstallGuideLeadsToSignedMail runs the transcript in docs/how-to/install.md on a fresh
// machine and compares the output. It publishes the printed records at the DNS provider. Then it
// sends a customer's message through Postfix and verifies it with a key resolved from the root.
func TestInstallGuideLeadsToSignedMail(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	requireInstallPrograms(t)
	env := newFreshHostEnv(l)
	lines := readTranscript(l, installDocPath, installSteps...)
	if len(lines) > maxInstallCommands {
		t.Errorf("%s has %d commands, want at most %d", installDocPath, len(lines), maxInstallCommands)
	}
	var elapsed time.Duration
	for i, line := range lines {
		printed, duration := env.runTranscriptCommand(line)
		if strings.HasPrefix(line.command, "authd init") {
			checkNextSteps(t, printed, lines[i+1:])
		}
		t.Logf("%v: %s", duration.Round(10*time.Millisecond), line.command)
		if strings.HasPrefix(line.command, "authd") {
			elapsed += duration
		}
	}
	t.Logf("authd commands took %v", elapsed.Round(10*time.Millisecond))
	if elapsed > testbed.Timeout {
		t.Errorf("authd commands took %v, want at most %v", elapsed, testbed.Timeout)
	}
	send := readTranscript(l, installDocPath, "## 5. Send a message")[0]
	env.runTranscriptCommand(send)
	message := env.captureMail()
	if err := testbed.VerifyOnlySignature(l, "the first mail", message); err != nil {
		t.Errorf("verify the first message: %v\n%s", err, message)
	}
	_, returnPath, _ := strings.Cut(send.command, " --mail-from ")
	if got := testbed.CheckSPF(t, env.address, returnPath); got != "pass" {
		t.Errorf("SPF of %s = %q, want pass", returnPath, got)
	}
	guide, _ := os.ReadFile(installDocPath) // readTranscript has read it
	env.publishAtDNSProvider(regexp.MustCompile(`(?m)^_dmarc\..*\n`).FindString(string(guide)))
	if got := testbed.CheckDMARC(t, message); got != "pass" {
		t.Errorf("DMARC of the first message = %q, want pass", got)
	}
	env.runOnMachine("authd agent check | tail -n 1 | grep -w OK")
	env.receiveBounce()
	env.sendFromApplication()
	env.runOnMachine(checkAgentIsolationScript)
	env.runOnMachine(agentCannotEditScript)
	env.runOnMachine(checkKeepsRootsSecretsScript)
	env.runOnMachine("authd settings show | grep 'Acme Mail'")
	env.addOwnCertificate()
	env.checkStartIsIdempotent()
	env.checkResumeKeepsChoices()

	// Resuming an installation must not bring back an agent that was retired.
	env.runOnMachine(`set -- $(authd token list | grep "agent on node-1"); authd token revoke $1 --yes
rm /etc/authd-dns-agent/*; touch /var/lib/authd-dns/installing
authd init --no-wait | grep 'is serving DNS'
` + hasNoAgentScript)
}

// checkNextSteps checks that the commands at the end of printed are the guide's next ones.
func checkNextSteps(t *testing.T, printed string, next []transcriptCommand) {
	t.Helper()
	end := printed[strings.LastIndex(printed, "\n\n"):]
	suggested := regexp.MustCompile(`authd [^A-Z\n]*`).FindAllString(end, -1) // up to a placeholder
	if len(suggested) == 0 {
		t.Errorf("authd init ends with %q, want a command", end)
	}
	// Another command has suggested "authd domain verify" by the time that the guide runs it.
	next = slices.DeleteFunc(slices.Clone(next), func(c transcriptCommand) bool { return strings.Contains(c.command, "domain verify") })
	for i, command := range suggested {
		if !strings.HasPrefix(next[i].command, command) {
			t.Errorf("authd init suggests %q, but the guide continues with %q", command, next[i].command)
		}
	}
}

// receiveBounce follows the guide's last step, while Postfix tries to deliver its mail.
func (env *freshHostEnv) receiveBounce() {
	step := readTranscript(env.Lab, installDocPath, "## 6. Receive a bounce")
	env.runOnMachine("postsuper -d ALL; postconf defer_transports=; postfix reload")
	env.runTranscriptCommand(step[0])
	env.waitOnMachine("postqueue -f; " + step[1].command)
	env.runTranscriptCommand(step[1])
	env.runOnMachine("rm /var/mail/bounces/new/*; postconf defer_transports=smtp; postfix reload")
}

// sendFromApplication sends as an application does. The message must pass DKIM and SPF for the
// customer's domain, its link must resolve, and the bounce must arrive.
func (env *freshHostEnv) sendFromApplication() {
	env.runOnMachine(`authd record set bounces.p.acme.example MX '10 mx1.p.acme.example.' --yes
authd record set bounces.p.acme.example TXT 'v=spf1 include:default.spf.p.acme.example ~all'
authd token add --role app --save /root/app.token`)
	env.Run("sh", "-c", "cp -a --parents /usr/bin/python3* /usr/lib/python3.* $0/..", env.rootHomeDir(env.address))
	env.Run("cp", "testdata/send.py", env.rootHomeDir(env.address))
	sendTo := func(recipient string) (printed string) {
		printed, _ = env.runTranscriptCommand(transcriptCommand{
			"python3 send.py acme hello@news.acme.example " + recipient,
			"sent with the return path mailer-b+…@mailer-bounce-tvd6.news.acme.example",
		})
		return printed
	}
	returnPathIn := regexp.MustCompile(`\S+@\S+`).FindString

	printed := sendTo("you@mailbox.example")
	message := env.captureMail()
	if err := testbed.VerifyOnlySignature(env.Lab, "the application's mail", message); err != nil {
		env.Errorf("%v\n%s", err, message)
	}
	for _, returnPath := range []string{returnPathIn(printed), "mailer-b@bounces.p.acme.example"} {
		if got := testbed.CheckSPF(env.T, env.address, returnPath); got != "pass" {
			env.Errorf("SPF of %s = %q, want pass", returnPath, got)
		}
	}
	link := regexp.MustCompile(`links-[^/]*`).Find(message)
	env.runOnMachine("getent ahostsv4 " + string(link) + " | grep -w 192.0.2.80")

	env.runOnMachine("postsuper -d ALL; postconf defer_transports=; postfix reload")
	printed = sendTo("nobody@nowhere.invalid")
	env.waitOnMachine("postqueue -f; grep -rF " + returnPathIn(printed) + " /var/mail/bounces/new")
	env.runTranscriptCommand(transcriptCommand{
		"grep -r X-Original-To /var/mail/bounces",
		"/var/mail/bounces/new/…:X-Original-To: mailer-b+…@mailer-bounce-tvd6.news.acme.example",
	})
}

// A transcriptCommand is a command in a documented terminal session, with its expected output.
type transcriptCommand struct{ command, wantOutput string }

// readTranscript returns the commands after a root prompt ("# ") in the console blocks of the given
// second-level sections of the guide at path.
func readTranscript(l *testnet.Lab, path string, headings ...string) (lines []transcriptCommand) {
	l.Helper()
	for _, heading := range headings {
		for line := range strings.Lines(strings.ReplaceAll(readConsoleBlocks(l, path, heading), "\\\n", "")) {
			if command, isCommand := strings.CutPrefix(line, "# "); isCommand {
				lines = append(lines, transcriptCommand{command: strings.TrimSpace(command)})
			} else {
				lines[len(lines)-1].wantOutput += line
			}
		}
	}
	return lines
}

// readConsoleBlocks returns the text of a section's console blocks.
func readConsoleBlocks(l *testnet.Lab, path, heading string) (code string) {
	l.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		l.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, block := range regexp.MustCompile("(?s)```console\n(.*?)```").FindAllStringSubmatch(section, -1) {
		code += block[1]
	}
	if code == "" {
		l.Fatalf("%s has no console block below %q", path, heading)
	}
	return code
}

// ellipsisPattern matches a placeholder for variable output in a transcript: an ellipsis,
// optionally preceded by the start of a random value.
var ellipsisPattern = regexp.MustCompile(`[A-Z0-9]*…`)

// answerPattern matches the end of a prompt in a transcript, and what the operator types there.
var answerPattern = regexp.MustCompile(`(\(y/n\)|\]:|to continue:) (.*)`)

// answers returns what the operator types. If the transcript does not show that, it is yes.
func (t transcriptCommand) answers() (text string) {
	for _, match := range answerPattern.FindAllStringSubmatch(t.wantOutput, -1) {
		text += match[2] + "\n"
	}
	return cmp.Or(text, "y\n")
}

// outputPattern returns a pattern that matches the command's whole output, after white space has
// been collapsed.
func (t transcriptCommand) outputPattern() *regexp.Regexp {
	words := strings.Join(strings.Fields(answerPattern.ReplaceAllString(t.wantOutput, "$1")), " ")
	pattern := ellipsisPattern.ReplaceAllString(regexp.QuoteMeta(words), ".*")
	return regexp.MustCompile("(?s)^" + strings.ReplaceAll(pattern, " .* ", " (.* )?") + "$") // omitted lines may be absent
}

func newFreshHostEnv(l *testnet.Lab) *freshHostEnv {
	l.Helper()
	base := &installGuideEnv{
		Lab:                   l,
		sourceDir:             filepath.Join(l.Dir, "source"),
		namespacePIDByAddress: map[string]string{},
	}
	makeReleaseWithTags(l, "packages", "")
	base.createNetwork()
	env := &freshHostEnv{installGuideEnv: base, address: "192.0.2.11"}
	env.startFreshMachine(env.address)
	env.installPostfix()
	env.startPublicDNS()
	return env
}

// startPublicDNS starts the root, the registry, the DNS provider and a resolver.
func (env *freshHostEnv) startPublicDNS() {
	env.Helper()
	testbed.StartNameServer(env.Lab, "root", "192.0.2.10:53", map[string]string{
		".": testbed.SOA + "@ NS a.root.example.\na.root.example. A 192.0.2.10\n" +
			"example. NS a.nic.example.\na.nic.example. A 192.0.2.42\n",
	})
	testbed.StartNameServer(env.Lab, "registry", "192.0.2.42:53", map[string]string{
		"example.": testbed.SOA + "@ NS a.nic\na.nic A 192.0.2.42\nacme NS ns.acme\nns.acme A 192.0.2.21\n",
	})
	env.publishAtDNSProvider("")
	env.startResolver()
}

func (env *freshHostEnv) startResolver() {
	env.Helper()
	env.resolver = testbed.StartResolver(env.Lab, "do-ip6: no", "cache-max-negative-ttl: 0")
}

// startFreshMachine starts a machine and copies authd's Debian packages to it, without installing
// them.
func (env *freshHostEnv) startFreshMachine(address string) {
	env.Helper()
	env.startMachine(address)
	env.Run("sh", "-c", "cp $0/dist/*_amd64.deb $1", env.Dir, env.rootHomeDir(address))
}

// rootHomeDir returns the path through which the test can access /root on the machine with the
// given address.
func (env *freshHostEnv) rootHomeDir(address string) string {
	return "/proc/" + env.namespacePIDByAddress[address] + "/root/root"
}

// installPostfix installs and starts Debian's Postfix on the current machine. Postfix keeps
// outgoing mail in its queue instead of delivering it.
func (env *freshHostEnv) installPostfix() {
	env.Helper()
	packages, err := filepath.Abs(mailPackagesDir)
	if err != nil {
		env.Fatal(err)
	}
	root := "/proc/" + env.namespacePIDByAddress[env.address] + "/root"
	env.Run("sh", "-ec", `cd "$1"; for d in etc usr var; do cp -a "$2/$d/." "$d/"; done
cp -an /usr/lib/x86_64-linux-gnu/lib*.so.* usr/lib/x86_64-linux-gnu/; cp "$(command -v cpio)" usr/bin`, "sh", root, packages)
	env.runOnMachine("for user in postfix postdrop; do useradd --system --user-group --no-create-home --home-dir /nonexistent $user; done\n" +
		testbed.InstallPostfixScript("mail.acme.example", "inet_protocols=ipv4", "defer_transports=smtp"))
	env.Start("postfix", env.machineCommand("/usr/lib/postfix/sbin/master", "-d", "-c", "/etc/postfix"))
}

// machineCommand returns a command that runs on the current machine.
func (env *freshHostEnv) machineCommand(args ...string) *exec.Cmd {
	flags := []string{"--target=" + env.namespacePIDByAddress[env.address], "--net", "--mount", "--root", "--wd"}
	if env.systemdMachines != nil {
		flags = append(flags, "--pid", "--uts", "--ipc", "--cgroup")
	}
	return exec.Command(env.ProgramPath("nsenter"), append(flags, args...)...)
}

// runOnMachine runs shell commands on the current machine and returns their combined output. It
// fails the test if one fails.
func (env *freshHostEnv) runOnMachine(commands string) string {
	env.Helper()
	out, err := env.machineCommand("bash", "-ec", commands).CombinedOutput()
	if err != nil {
		env.Fatalf("%s: %v\n%s", commands, err, out)
	}
	return string(out)
}

// A syncBuffer is a buffer that can be read while a command is writing to it.
type syncBuffer struct {
	mu   sync.Mutex // guards text
	text bytes.Buffer
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// runTranscriptCommand runs a documented command, answers its prompts, and compares its
// output with the transcript. If the command prints records, they are published at the DNS
// provider. It returns the output and the elapsed time, excluding the time spent on the provider.
func (env *freshHostEnv) runTranscriptCommand(line transcriptCommand) (string, time.Duration) {
	env.Helper()
	if domain, ok := strings.CutPrefix(line.command, "authd domain verify "); ok {
		env.runOnMachine(awaitFirstKeyScript(domain))
	}
	if strings.Contains(line.wantOutput, "to continue:") {
		// Only a terminal can answer that question. This one is wide, so that no line is wrapped.
		line.command = fmt.Sprintf("script --quiet --return --echo never --command 'stty cols 200; %s' /dev/null", line.command)
	}
	out, published := &syncBuffer{}, false
	cmd := env.machineCommand("bash", "-c", "cd /root; export PATH=$PATH:/usr/sbin:/sbin; "+line.command)
	cmd.Stdin = strings.NewReader(line.answers())
	cmd.Stdout = out
	cmd.Stderr = out
	start := time.Now()
	providerTime := time.Duration(0)
	if err := cmd.Start(); err != nil {
		env.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	timeout := time.After(testbed.Timeout)
	for running := true; running; {
		select {
		case err := <-done:
			if err != nil {
				env.Fatalf("%s: %v\n%s", line.command, err, out)
			}
			running = false
		case <-time.After(20 * time.Millisecond):
		case <-timeout:
			env.Fatalf("%s did not finish in time:\n%s", line.command, out)
		}
		found := parsePrintedRecords(out.String())
		if found != "" && !published && (!running || strings.Contains(out.String(), "Waiting for the delegation")) {
			published = true
			providerStart := time.Now()
			env.publishAtDNSProvider(found)
			providerTime += time.Since(providerStart)
		}
	}
	elapsed := time.Since(start) - providerTime
	printed := slowJoinHintPattern.ReplaceAllString(out.String(), "")
	if env.systemdMachines == nil {
		printed = systemdDifferencePattern.ReplaceAllString(printed, "")
		line.wantOutput = systemdDifferencePattern.ReplaceAllString(line.wantOutput, "")
	}
	if printed = strings.Join(strings.Fields(printed), " "); !line.outputPattern().MatchString(printed) {
		env.Errorf("%s printed:\n%s\nwant:\n%s", line.command, out, line.wantOutput)
	}
	return out.String(), elapsed
}

// awaitFirstKeyScript returns a script that verifies a domain, and waits while its first key
// propagates. A test adds records faster than any customer does. The status has a deadline.
func awaitFirstKeyScript(domain string) string {
	return "authd domain verify " + domain + " ||\n" +
		"while authd domain show " + domain + " | grep 'Status: waiting'; do sleep 1; done"
}

// slowJoinHintPattern matches the output that depends on the machine's speed.
var slowJoinHintPattern = regexp.MustCompile(`Still waiting for the cluster's data\. .*`)

// systemdDifferencePattern matches the output that depends on whether systemd runs.
var systemdDifferencePattern = regexp.MustCompile(`(Without systemd,|Nightly backups) .*`)

var printedRecordPattern = regexp.MustCompile(`(?m)^  (\S+\.) +(NS|A|AAAA|CNAME) +(\S+)(?: +\(was .*)?$`)

// parsePrintedRecords returns, in master file format, the records that a command's output asks the
// operator to add at the DNS provider.
func parsePrintedRecords(text string) (records string) {
	for _, r := range printedRecordPattern.FindAllStringSubmatch(text, -1) {
		records += strings.Join(r[1:], " ") + "\n"
	}
	return records
}

// publishAtDNSProvider adds records to the zone acme.example, replacing those with the same name
// and type.
func (env *freshHostEnv) publishAtDNSProvider(records string) {
	env.Helper()
	if env.dnsProvider != nil {
		env.dnsProvider.SignalAndWait(syscall.SIGKILL)
	}
	kept := ""
	for old := range strings.Lines(env.providerRecords) {
		if rrsetPrefix := old[:strings.LastIndex(old, " ")+1]; !strings.Contains("\n"+records, "\n"+rrsetPrefix) {
			kept += old
		}
	}
	env.providerRecords = kept + records
	env.dnsProvider = testbed.StartNameServer(env.Lab, "provider", "192.0.2.21:53",
		map[string]string{"acme.example.": testbed.SOA + "@ NS ns\nns A 192.0.2.21\n" + env.providerRecords})
}

// sendAndCaptureMail submits a message from the given address and returns it as it appears in
// Postfix's queue, after signing.
func (env *freshHostEnv) sendAndCaptureMail(from string) (message []byte) {
	env.Helper()
	env.runOnMachine(submitMailScript(from))
	return env.captureMail()
}

// submitMailScript returns a command that submits a message as an application does: it tries again
// while Postfix defers the message.
func submitMailScript(from string) string {
	return fmt.Sprintf(`for i in $(seq %d); do
    printf 'From: %s\nSubject: Test\n\nHello\n' |
        curl -sS --crlf -T - smtp://127.0.0.1:%s --mail-from %[2]s --mail-rcpt %[4]s && exit
    sleep 1
done; exit 1`, int(testbed.Timeout.Seconds()), from, testbed.OutgoingPort, testbed.Recipient)
}

// captureMail waits for the only message in Postfix's queue, and returns it.
func (env *freshHostEnv) captureMail() (message []byte) {
	env.Helper()
	env.Eventually(testbed.Timeout, "the message in Postfix's queue", func() error {
		out, err := env.machineCommand("bash", "-ec", `id=$(/usr/sbin/postqueue -j | sed -n 's/.*"queue_name": "deferred", "queue_id": "\([^"]*\)".*/\1/p'); [ -n "$id" ]; /usr/sbin/postcat -hb -q $id`).Output()
		message = bytes.ReplaceAll(out, []byte("\n"), []byte("\r\n"))
		return err
	})
	return message
}

// checkStartIsIdempotent checks that a repeated "authd init" changes nothing and rejects a
// different zone.
func (env *freshHostEnv) checkStartIsIdempotent() {
	env.Helper()
	const printState = "ls -lR --full-time /etc/authd-dns* /root; authd audit list --manual -o json"
	env.runOnMachine("authd nameserver delete ns2 --yes")
	before := env.runOnMachine(printState)
	script := commandsInSection(env.Lab, productionDocPath, "### Install from a script")
	out := env.runOnMachine(strings.Join(script, "\n"))
	if after := env.runOnMachine(printState); after != before || !strings.Contains(out, "Nothing was changed") {
		env.Errorf("repeated authd init printed %q, and changed\n%s\nto\n%s", out, before, after)
	}
	out = env.runOnMachine("! authd init other.example --yes")
	if !strings.Contains(out, "already initialized with zone p.acme.example") {
		env.Errorf("authd init with another zone printed %q, want a rejection", out)
	}
}

// checkResumeKeepsChoices checks that the second run of an unfinished "authd init" undoes nothing
// that the operator has changed since the first.
func (env *freshHostEnv) checkResumeKeepsChoices() {
	env.Helper()
	const printState = "authd settings show -o json; authd pool list; authd nameserver list 2>/dev/null | cut -d' ' -f1"
	env.runOnMachine("authd settings set --name Renamed --acme-directory https://ca.acme.example/ --yes")
	want := env.runOnMachine(printState)
	env.runOnMachine("authd settings set --setup-base-url '' --yes; touch /var/lib/authd-dns/installing")
	env.providerRecords = regexp.MustCompile(`.*ns2.*\n`).ReplaceAllString(env.providerRecords, "") // it was deleted
	env.publishAtDNSProvider("")
	env.runTranscriptCommand(transcriptCommand{"authd init p.acme.example", "…confirmed in the parent zone…"})
	if got := env.runOnMachine(printState); got != want {
		env.Errorf("after a second authd init, the cluster has\n%s\nwant\n%s", got, want)
	}

	// A flag that the first run lacked takes effect, or the command says that it does not.
	env.runOnMachine("touch /var/lib/authd-dns/installing")
	env.runTranscriptCommand(transcriptCommand{
		"authd init --brand-label other --mail-server-ip 192.0.2.99 && authd settings show",
		"…had no effect…without 192.0.2.99…brand_label other…name Renamed…",
	})
}
