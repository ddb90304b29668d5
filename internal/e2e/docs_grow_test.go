package e2e_test

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

const (
	growPage    = "../../docs/grow.md"
	runbookPage = "../../docs/runbook.md"
)

// TestGrowPageAndRestoreOnANewMachine types docs/grow.md: one machine becomes three, with the firewall of the package, and the second one
// saves backups. Then all are lost. A fourth machine takes their place, by the section of docs/runbook.md.
func TestGrowPageAndRestoreOnANewMachine(t *testing.T) {
	if !requireMailServers(t) {
		return
	}
	l := enterLab(t)
	if l == nil || !needsPrograms(t) {
		return
	}
	m := newFirstMachine(l)
	for _, line := range transcript(l, startPage)[:4] { // up to the first customer's records
		m.types(line)
	}
	first := m.address
	m.page = growPage
	for _, address := range []string{"192.0.2.12", "192.0.2.13"} {
		m.fresh(address)
		m.address = address
		m.onMachine("apt-get install -y /root/authd-dns_*_amd64.deb")
	}
	for m.address = range m.hosts {
		m.onMachine("cp /usr/share/doc/authd-dns/deploy/authd.nft /etc/nftables.conf; nft -f /etc/nftables.conf")
	}
	added, join := "", ""
	for _, line := range transcript(l, growPage) {
		if address, ok := strings.CutPrefix(line.command, "authd node add "); ok {
			m.address, added = first, address
			printed, _ := m.types(line)
			join = regexp.MustCompile("authd join .*").FindString(printed)
		} else {
			m.address, line.command = added, join
			m.types(line)
			m.onMachine(checkMilterScript)
		}
	}

	m.address = first
	backup := indented(l, growPage, "## Backups on a second machine")
	key := regexp.MustCompile("age1.*").FindString(m.onMachine(backup[0]))
	m.address = "192.0.2.12"
	m.onMachine(strings.ReplaceAll(strings.Join(backup[1:], "\n"), "age1…", key))

	m.fresh("192.0.2.14")
	m.run("cp", m.root(first)+"/authd-recovery.key", m.root("192.0.2.14"))
	m.run("sh", "-c", "cp "+m.root("192.0.2.12")+"/../var/lib/authd-dns-backup/*.snapshot "+m.root("192.0.2.14")+"/last.snapshot")
	for _, m.address = range []string{first, "192.0.2.12", "192.0.2.13"} {
		m.onMachine("systemctl stop authd-dns")
	}
	m.address = "192.0.2.14"
	m.onMachine("apt-get install -y /root/authd-dns_*_amd64.deb")
	printed := ""
	for i, line := range indented(l, runbookPage, "### Restore on a new machine") {
		printed, _ = m.types(typedLine{line, "…"})
		if i > 0 {
			continue
		}
		if now := m.onMachine("authd record list p.acme.example; authd pool show default; authd status || true"); strings.Count(now, "192.0.2.14") < 3 || strings.Contains(now, "192.0.2.11") || strings.Contains(now, "reads:") {
			t.Errorf("after %s:\n%s", line, now)
		}
	}
	if !strings.Contains(printed, "has the same") {
		t.Error(printed)
	}
	if out := m.onMachine("authd check hello@news.acme.example"); !strings.Contains(out, "receivers can verify it") {
		t.Error(out)
	}

	// The machine loses its data, and systemd starts it again at once. It founds no empty cluster, and the backup is restored there too.
	m.onMachine("systemctl stop authd-dns; rm -r /var/lib/authd-dns/* /var/log/authd-dns.log; systemctl start authd-dns >/dev/null 2>&1 </dev/null &")
	m.onMachine("until grep -qs 'authd start --restore' /var/log/authd-dns.log || [ $SECONDS -gt 120 ]; do sleep 0.1; done; sleep 3") // time to elect itself
	if out := m.onMachine("cat /var/log/authd-dns.log"); !strings.Contains(out, "authd start --restore") || strings.Contains(out, "this node leads") {
		t.Errorf("without its data, the only node says: %s", out)
	}
	if out := m.onMachine("echo x >broken; ! authd start --restore broken 2>&1; ls /etc/authd-dns/founded"); !strings.Contains(out, "broken") {
		t.Errorf("a backup that nobody can open: %s", out)
	}
	restore := func() {
		t.Helper()
		if out := m.onMachine("authd start --restore /root/last.snapshot"); !strings.Contains(out, "they are valid again") {
			t.Errorf("a restore does not say that revoked tokens are back: %s", out)
		}
		if out := m.onMachine("authd check hello@news.acme.example || true"); !strings.Contains(out, "receivers can find its record") {
			t.Error(out)
		}
		m.onMachine(checkMilterScript) // the backup does not have this machine's token
	}
	restore()

	// Somebody begins anew, and remembers the backup then.
	m.onMachine("systemctl stop authd-dns; rm -r /var/lib/authd-dns/* /etc/authd-dns/founded; systemctl start authd-dns; authd server set ns1 192.0.2.14; authd zone set p.acme.example")
	restore()
	if out := m.onMachine("authd start --restore /root/last.snapshot"); !strings.Contains(out, "has customers already") {
		t.Errorf("a second restore changes nothing, and does not say so: %s", out)
	}
}

// indented are the lines to type in a section of a page.
func indented(l *lab, page, heading string) (all []string) {
	l.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		l.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "\n"+heading+"\n")
	section, _, _ = strings.Cut(section, "\n#")
	for line := range strings.Lines(section) {
		if command, ok := strings.CutPrefix(line, "    "); ok {
			all = append(all, strings.TrimSpace(command))
		}
	}
	if len(all) == 0 {
		l.Fatalf("%s has nothing to type below %q", page, heading)
	}
	return all
}
