package cli

import (
	"bytes"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/state"
)

// destructiveCommands gives examples of the arguments with which each command destroys something.
// They refer to the objects of [newConsentFixture].
var destructiveCommands = map[string][]string{
	// These cannot be undone, so they ask even though the examples harm no mail.
	"domain purge":             {"claim.example --reason test", "--tenant acme --confirm-count 1 --reason test"},
	"tenant delete":            {"initech"},
	"pool delete":              {"unused"},
	"zone delete":              {"unused.test"},
	"nameserver delete":        {"ns3"},
	"webhook delete":           {"WEBHOOK"},
	"node delete":              {"node-2"},
	"node confirm-time":        {"2027-03-30T14:05Z"},
	"kek rotate":               {"--target-version 2"},
	"node recover":             {"--config authd.toml --reason test"},
	"node recover-compromised": {"--config authd.toml --recovery-file recovery.key"},
	"init":                     {"--restore backup --without-keys --config authd.toml --recovery-file recovery.key --replace --no-start"},
	"join":                     {"PEER JOIN_TOKEN --config authd.toml --replace --no-start"},

	// These ask if the server predicts harm.
	"domain delete":  {"send.customer.example", "send.customer.example claim.example --confirm-count 2"},
	"domain set":     {"send.customer.example --pool both"},
	"tenant set":     {"globex --pool both"},
	"pool set":       {"default --spf ip4:203.0.113.0/24"},
	"nameserver set": {"ns1 203.0.113.53 --force"},
	"settings set":   {"--dmarc-report-host="},
	"record add":     {"www.p-dns.test A 192.0.2.2"},
	"record set":     {"www.p-dns.test A 192.0.2.2"},
	"record delete":  {"www.p-dns.test A", "www.p-dns.test A 192.0.2.1"},
	"record import":  {"p-dns.test zone.txt"},
	"token revoke":   {"TOKEN_IN_USE"},
}

// commandsWithoutConsent lists all other commands, by the reason for which they need no consent.
var commandsWithoutConsent = map[string][]string{
	"it only reads": {
		"status", "tenant list", "tenant show", "domain list", "domain show", "rotation list",
		"rotation show", "record list", "pool list", "pool show", "zone list", "zone check", "nameserver list",
		"nameserver show", "backup verify", "settings show", "token list", "webhook list", "audit list",
		"agent check", "version", "completion",
	},
	"it only adds, and overwrites no object or file": {
		"tenant add", "domain add", "domain add-link", "domain import", "domain restore", "pool add",
		"zone add", "nameserver add", "node add", "kek add", "token add", "webhook add", "backup save", "export",
	},
	"it asks, which only a test with Postfix can see": {"agent connect"},
	"the same command undoes it":                      {"zone set", "node set"},
	"authd does the same by itself":                   {"domain verify", "mail check", "domain rotate", "rotation start"},
	"the keys return to their usual schedule":         {"rotation cancel"},
	"it only sends messages":                          {"webhook test", "webhook replay"},
	"it runs a service, which keeps its data":         {"serve", "dev", "agent run"},
	"nothing may delay the end of a theft":            {"rotation start-emergency", "token revoke-compromised"},
}

func TestDestructiveCommandsNeedConsent(t *testing.T) {
	t.Setenv("AUTHD_YES", "false")
	var unseen []string
	for _, list := range commandsWithoutConsent {
		unseen = append(unseen, list...)
	}
	for command := range destructiveCommands {
		unseen = append(unseen, command)
	}
	for _, c := range NewCommandParser(t.Context()).Model.Leaves(false) {
		i := slices.Index(unseen, c.Path())
		if i < 0 {
			t.Errorf("%s is in neither destructiveCommands nor commandsWithoutConsent", c.FullPath())
			continue
		}
		unseen = slices.Delete(unseen, i, i+1)
		for _, args := range destructiveCommands[c.Path()] {
			t.Run(c.Path(), func(t *testing.T) { checkNeedsConsent(t, c.Path()+" "+args) })
		}
	}
	if len(unseen) > 0 {
		t.Errorf("the commands %q do not exist, or are listed twice", unseen)
	}
}

// claimPattern matches a statement that a change has been made.
var claimPattern = regexp.MustCompile(`\b(was|were|has been) [a-z]+ed\.| changed (from|to) |It had |has these effects`)

// checkNeedsConsent checks that a command line does nothing without --yes, even if a pipe supplies
// the answer, and that it goes ahead with that flag.
func checkNeedsConsent(t *testing.T, line string) {
	f := newConsentFixture(t)
	args := strings.Fields(f.placeholders.Replace(line))
	state, files := f.EncodedState(), hashWorkingDir(t)
	hasActed := func() bool {
		return f.attempts.Load() > 0 || !bytes.Equal(f.EncodedState(), state) || hashWorkingDir(t) != files
	}
	rightAnswer := "yes"
	if i := slices.Index(args, "--confirm-count"); i >= 0 {
		rightAnswer = args[i+1]
	} else if strings.HasPrefix(line, "node recover") {
		rightAnswer = "node-1"
	}
	for _, answer := range []string{"", rightAnswer} {
		var out strings.Builder
		status := Run(t.Context(), args, openStdin(t, answer), io.Discard, &out)
		_, advice, _ := strings.Cut(out.String(), "nothing was changed")
		if status != ExitFailure || !strings.Contains(advice, "--yes") {
			t.Errorf("authd %s with input %q = %d, %q, want a refusal that names --yes", line, answer, status, &out)
		}
		if claim := claimPattern.FindString(advice); claim != "" {
			t.Errorf("authd %s changed nothing, but says %q:%s", line, claim, advice)
		}
		if hasActed() {
			t.Fatalf("authd %s with input %q changed something without consent", line, answer)
		}
	}
	var out strings.Builder
	if Run(t.Context(), append(args, "--yes"), openStdin(t, ""), &out, &out); !hasActed() {
		t.Errorf("authd %s --yes did nothing: %s", line, &out)
	}
}

// openStdin returns a pipe that holds the line answer, or the null device if answer is empty.
func openStdin(t *testing.T, answer string) *os.File {
	f, err := os.Open(os.DevNull)
	if err == nil && answer != "" {
		f.Close()
		var w *os.File
		if f, w, err = os.Pipe(); err == nil {
			_, err = w.WriteString(answer + "\n")
			w.Close()
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

// A consentFixture is an API server, and a stopped node in the working directory.
type consentFixture struct {
	*servertest.Env
	placeholders *strings.Replacer
	// attempts counts what the state does not show: the write requests that the server did not answer
	// with a question, and the connections to a peer.
	attempts atomic.Int32
}

func newConsentFixture(t *testing.T) *consentFixture {
	f := &consentFixture{Env: servertest.New(t)}
	f.AddTenants("initech")
	f.AddFallbackAddress("default", "send.notify.example")
	f.AddSigningDomain("send.customer.example", api.ModeDelegated)
	f.AddDomain("globex", "claim.example", api.ModeCNAME)
	f.MustDo(http.StatusOK, "PATCH", "/v1/pools/unused", `{}`)
	f.MustDo(http.StatusOK, "PATCH", "/v1/zones/unused.test", `{"used_for_new_domains":false}`)
	f.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns3", `{"addresses":["192.0.2.53"]}`)
	f.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"dmarc_report_host":"reports.p-dns.test"}`)
	f.MustDo(http.StatusOK, "PATCH", "/v1/records/p-dns.test",
		servertest.RecordPatch("www/A", `{"values":["192.0.2.1"]}`))
	f.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"https://hooks.example/authd"}`)
	var signer string
	for token := range f.State().Accounts().Tokens() {
		if token.Role == "signer" {
			signer = token.ID
		}
	}

	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reply := httptest.NewRecorder()
		f.Handler.ServeHTTP(reply, r)
		if r.Method != http.MethodGet && !strings.Contains(reply.Body.String(), api.CodeConfirmationRequired) {
			f.attempts.Add(1)
		}
		maps.Copy(w.Header(), reply.Header())
		w.WriteHeader(reply.Code)
		w.Write(reply.Body.Bytes())
	}))
	t.Cleanup(server.Close)
	t.Setenv("AUTHD_ADDR", server.URL)
	t.Setenv("AUTHD_TOKEN", f.Tokens["admin"])

	peer, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { peer.Close() })
	go func() {
		for c, err := peer.Accept(); err == nil; c, err = peer.Accept() {
			f.attempts.Add(1)
			c.Close()
		}
	}()

	t.Chdir(t.TempDir())
	const initCommand = "init --no-start --address 127.0.0.1 --recovery-file recovery.key " +
		"--config authd.toml --data-dir data --dns-listen 127.0.0.1:53"
	if status := Run(t.Context(), strings.Fields(initCommand), nil, io.Discard, t.Output()); status != ExitOK {
		t.Fatalf("authd %s = %d, want success", initCommand, status)
	}
	var backup bytes.Buffer
	if err := state.Empty().WriteSnapshot(&backup); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile("backup", backup.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile("zone.txt", []byte("www 3600 IN A 192.0.2.2\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	f.placeholders = strings.NewReplacer(
		"WEBHOOK", f.State().Accounts().SnapshotHeader().Webhooks[0].ID,
		"TOKEN_IN_USE", signer,
		"PEER", peer.Addr().String(),
		"JOIN_TOKEN", cluster.JoinToken{}.SecretText(),
	)
	return f
}
