package node_test

import (
	cryptorand "crypto/rand"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/cli"
	"authd/internal/node"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
)

// hostileText prints something, or breaks the script, wherever a shell sees it unquoted.
const hostileText = "it's \"$(echo a >&2)\" `echo b >&2`; \\"

// After a random history, an exact restore and the script, clients must see what they saw before the
// restore, no stolen key may be left, and no other imported key may count as stolen. Only a domain
// that is newer than a change of the platform may be postponed. A real shell reads the script.
//
// A purged domain that had signed must be purged again or reported, and a stolen key must not be
// imported again. A third of the histories forget their emergencies. Another third are ordinary:
// keys and domains end only on schedule after the backup, which must raise no alarm.
func TestScriptRepeatsWhatRestoreUndid(t *testing.T) {
	seeds := uint64(3)
	if testenv.Integration {
		seeds = testenv.Size[uint64](20, 500)
	}
	sharedKey := generateKey(t)
	lateImport := importItem("initech", generateKey(t))
	lateImport.Pool = "bulk" // the default pool may get a second algorithm
	first := testenv.Get(t, 1)
	for seed := first; seed < first+seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			h := &history{
				Env:     servertest.New(t),
				rand:    rand.New(rand.NewPCG(seed, 0)),
				tenants: []string{"-h"},
				entered: map[string]api.Domain{},
			}
			h.AddTenants(h.tenants...)
			h.AddFallbackAddress("default", "send.notify.example")
			h.SetDNSVerification(true)
			h.ObserveAllRecords("send.notify.example", "platform")
			h.MustDo(http.StatusOK, "PATCH", "/v1/pools/bulk",
				`{"spf":["ip4:203.0.113.0/24"],"mx":["10 mx1.p-dns.test."],"tracking":["192.0.2.80"]}`)
			h.makeChanges(30)
			h.importSharedKey(sharedKey)
			h.isOrdinary = seed%3 == 0
			isForgetful := seed%3 == 1
			if h.isOrdinary {
				h.passDays(12)
			}
			backup := h.State()
			hasSigned := h.listDomainsThatSigned()
			tokens := h.tokens // newer ones are lost
			h.makeChanges(20)
			older := len(h.domains)
			h.changePlatform(seed)
			h.makeChanges(20)
			late := h.MustImport(lateImport)
			if h.isOrdinary {
				h.passDays(12) // enough only for what was retired or deleted before the backup
			} else {
				h.reportTheft(late, late.ID)
			}
			want := h.observe(tokens)
			if isForgetful {
				h.forgetEmergencies()
			}
			spared := h.listSafeImportedKeys()

			script := node.ListUndone(backup, h.State())
			t.Log(script)
			h.Rebuild(t, backup.WithStolenImportsOf(h.State()))
			reported := h.run(script)
			if h.isOrdinary && strings.Contains(script, "start-emergency") {
				t.Error("the script starts an emergency, but nothing was stolen")
			}
			for _, d := range h.domains {
				isBack := slices.Contains(h.purged, d.ID) && h.Do("GET", "/v1/domains/"+d.ID, "").Code == http.StatusOK
				isReported := slices.Contains(reported, d.ID)
				isFalseAlarm := isReported && !isBack
				isMissed := isBack && !isReported && hasSigned[d.ID]
				if isFalseAlarm || isMissed {
					t.Errorf("the script reports %s as purged: %t, want %t", d.ID, isReported, isBack)
				}
			}
			for subject, got := range h.observe(tokens) {
				mayWait := slices.ContainsFunc(h.domains[older:], func(d api.Domain) bool { return d.ID == subject })
				isNamed := regexp.MustCompile(`# Postponed: .*` + subject + `(?s:.*)echo 'WARNING`).MatchString(script)
				isPostponed := mayWait && isNamed && h.Do("GET", "/v1/domains/"+subject, "").Code == http.StatusNotFound
				if got != want[subject] && !isPostponed {
					t.Errorf("after the script, %s %s\nwant %s", subject, got, want[subject])
				}
			}
			again := lateImport
			again.ID = late.ID
			if got := h.Import(again); (got.Status == "added") != h.isOrdinary {
				t.Errorf("repeated import = %s, %v; its key was stolen: %t", got.Status, got.Problem, !h.isOrdinary)
			}
			for _, key := range spared {
				if !slices.Contains(h.listSafeImportedKeys(), key) {
					t.Errorf("the script condemned the imported key %s", key)
				}
			}
			for d := range h.State().Domains(state.ID{}) {
				isInNoScope := isForgetful || slices.Contains(h.moved, d.ID.String())
				if isInNoScope && slices.Contains(reported, d.ID.String()) {
					continue // the purge erased the last evidence, but the printed command ends the keys
				}
				for _, key := range h.GetDetails(d.ID.String()).Keys {
					if slices.Contains(h.stolen, d.ID.String()+key.PublicKey) && !key.Leaked {
						t.Errorf("the stolen key %s of %s counts as safe", key.Selector, d.ID)
					}
				}
			}
		})
	}
}

// The new leader runs before the script does. If it purged the domains whose time has run out since
// the backup, the script could not restore them, and any emergency that lists one would fail.
func TestScriptFindsDomainsThatExpiredSinceBackup(t *testing.T) {
	h := newHistory(t)
	add := func(name string) api.Domain {
		body := servertest.MustJSON(t, api.NewDomain{Tenant: "acme", FromAddress: name})
		return servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", body))
	}
	robbed, revived, abandoned := add("robbed.example"), add("revived.example"), add("abandoned.example")
	h.enterRecords(robbed)
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+revived.ID, "")
	h.RunKeyJobs()
	backup := h.State()
	stolen := h.StoredDomain(robbed.ID).SigningKeys()[0].Key.Payload

	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+revived.ID+"/restore", "")
	h.enterRecords(revived)
	h.runCommand("", "rotation", "start-emergency", "--pool=default", "--reason=test")
	h.AdvanceTime(abandoned.DeleteAt.Sub(time.Unix(h.State().Time(), 0)))
	want := h.observe(nil)

	script := node.ListUndone(backup, h.State())
	h.Rebuild(t, backup.WithStolenImportsOf(h.State()))
	h.AdvanceTime(12 * time.Hour)
	h.RunKeyJobs()
	if reported := h.run(script); reported != nil {
		t.Errorf("the script reports %q as purged, want none", reported)
	}
	if got := h.observe(nil); !maps.Equal(got, want) {
		t.Errorf("after the script, clients see %v\nwant %v", got, want)
	}
	for s := range h.StoredDomain(robbed.ID).Slots() {
		if s.Key.Payload == stolen {
			t.Errorf("after the script, the stolen key is %v, want it revoked", s.Stage)
		}
	}
}

// A history makes random changes through the API, which may refuse them.
type history struct {
	*servertest.Env
	rand    *rand.Rand
	tenants []string
	tokens  []string // secrets
	domains []api.Domain
	entered map[string]api.Domain // by name, the domain whose records the customer has copied
	stolen  []string              // a domain's ID, followed by a public key
	purged  []string              // IDs
	moved   []string              // the IDs of the domains that were robbed in a pool that they then left

	isOrdinary bool // it makes no more thefts or purges
}

func pick[T any](h *history, list ...T) T { return list[h.rand.IntN(len(list))] }

func (h *history) makeChanges(n int) {
	for range n {
		h.AdvanceTime(time.Minute)
		h.changeAccount(pick(h, h.tenants...))
		if len(h.domains) > 0 {
			h.changeDomain(pick(h, h.domains...))
		}
		h.RunKeyJobs()
	}
}

// changePlatform changes the records that new domains get.
func (h *history) changePlatform(seed uint64) {
	changes := [][2]string{
		{"/v1/zones/q-dns.test", `{"contact":"dns@p-dns.test"}`},
		{"/v1/settings", `{"brand_label":"other"}`},
		{"/v1/nameservers/ns3", `{"addresses":["192.0.2.3"]}`},
		{"/v1/pools/default", `{"algorithms":["rsa","ed25519"]}`},
	}
	change := changes[seed%uint64(len(changes))]
	h.MustDo(http.StatusOK, "PATCH", change[0], change[1])
}

// generateKey returns a new private key, because a long history uses all pregenerated ones.
func generateKey(t *testing.T) api.SecretString {
	pair, err := keys.Generate(cryptorand.Reader, keys.RSA)
	if err != nil {
		t.Fatal(err)
	}
	return api.SecretString(pair.PKCS8())
}

func importItem(tenant string, key api.SecretString) api.ImportItem {
	return api.ImportItem{
		Tenant:       tenant,
		Domain:       "send." + tenant + ".example",
		Mode:         api.ModeDelegated,
		ExistingKeys: []api.ExistingPrivateKey{{Selector: "s1", PrivateKey: key}},
	}
}

// importSharedKey adds two tenants' domains that sign with the same key.
func (h *history) importSharedKey(key api.SecretString) {
	for _, tenant := range []string{"acme", "globex"} {
		d := h.MustImport(importItem(tenant, key))
		h.domains = append(h.domains, d)
		h.enterRecords(d)
	}
	h.RunKeyJobs()
}

func (h *history) listSafeImportedKeys() (list []string) {
	for d := range h.State().Domains(state.ID{}) {
		for s := range d.Slots() {
			if s.Key.Imported && !s.Stolen {
				list = append(list, s.Selector+" of "+d.ID.String())
			}
		}
	}
	return list
}

func (h *history) listDomainsThatSigned() map[string]bool {
	ids := map[string]bool{}
	for d := range h.State().Domains(state.ID{}) {
		for s := range d.Slots() {
			if s.FirstSigned != 0 {
				ids[d.ID.String()] = true
			}
		}
	}
	return ids
}

func (h *history) passDays(n int) {
	for range n {
		h.AdvanceTime(24 * time.Hour)
		h.RunKeyJobs()
	}
}

// reportTheft notes all keys of d as stolen, and starts an emergency for a scope that includes d.
func (h *history) reportTheft(d api.Domain, scope string) {
	for _, key := range h.GetDetails(d.ID).Keys {
		h.stolen = append(h.stolen, d.ID+key.PublicKey)
	}
	h.runCommand("", "rotation", "start-emergency", scope, "--all-keys", "--reason", hostileText, "--yes")
}

// forgetEmergencies displaces the finished rotations with ones that cover no domain.
func (h *history) forgetEmergencies() {
	h.AddTenants("empty")
	for i := range state.MaxStoredRotations {
		h.MustApply(state.StartRotation{ID: state.ID{1, byte(i)}, RotationSpec: state.EmergencyForTheft("empty")})
		h.FinishSweeps()
	}
}

func (h *history) changeAccount(tenant string) {
	switch h.rand.IntN(10) {
	case 0, 1:
		id := fmt.Sprint("t", len(h.tenants))
		h.MustDo(http.StatusCreated, "POST", "/v1/tenants", fmt.Sprintf(`{"id":%q,"name":%q}`, id, hostileText))
		h.tenants = append(h.tenants, id)
	case 2, 3:
		t, ok := h.State().Accounts().Tenant(tenant)
		h.Do("PATCH", "/v1/tenants/"+tenant, fmt.Sprintf(`{"suspended":%t}`, ok && !t.Suspended))
	case 4:
		h.Do("DELETE", "/v1/tenants/"+tenant, "")
	case 5:
		h.tokens = append(h.tokens, h.AddToken(accounts.AccessToken{Role: accounts.RoleApp, Note: hostileText}))
	case 6:
		if resp := h.useToken(pick(h, slices.Concat(h.tokens, []string{"none"})...)); resp.Code == http.StatusOK {
			h.Do("DELETE", "/v1/tokens/"+servertest.Decode[struct{ ID string }](h, resp).ID, "")
		}
	default:
		name := fmt.Sprintf("send.c%d.example", len(h.domains))
		h.addDomain(tenant, name, pick(h, api.ModeCNAME, api.ModeDelegated))
	}
}

func (h *history) useToken(secret string) servertest.Response {
	h.Tokens["client"] = secret
	return h.DoAs("client", "GET", "/v1/tokens/self", "")
}

func (h *history) addDomain(tenant, name string, mode api.DomainMode) {
	body := api.NewDomain{Tenant: tenant, FromAddress: name, Mode: mode}
	if mode == api.ModeCNAME {
		body.TrackingDomain = pick(h, "", "go."+name)
	}
	if resp := h.Do("POST", "/v1/domains", servertest.MustJSON(h.T, body)); resp.Code == http.StatusCreated {
		d := servertest.Decode[api.Domain](h, resp)
		h.domains = append(h.domains, d)
		if h.rand.IntN(4) > 0 {
			h.enterRecords(d)
		}
	}
}

func (h *history) enterRecords(d api.Domain) {
	if h.currentRecords(d) != nil {
		h.entered[d.Name] = d
		h.ObserveRecords(d, health.Good)
	}
}

// currentRecords returns the records that d asks for and its DMARC policy, or nil if it is deleted.
func (h *history) currentRecords(d api.Domain) (records []string) {
	resp := h.Do("GET", "/v1/domains/"+d.ID, "")
	if resp.Code != http.StatusOK || h.StoredDomain(d.ID).State == state.DomainDeleting {
		return nil
	}
	for _, r := range servertest.Decode[api.Domain](h, resp).Records {
		records = append(records, r.Name+" "+r.Value)
	}
	return append(records, h.StoredDomain(d.ID).DMARC)
}

func (h *history) changeDomain(d api.Domain) {
	path := "/v1/domains/" + d.ID
	if h.Do("GET", path, "").Code != http.StatusOK {
		return
	}
	numCases := 14
	if h.isOrdinary {
		numCases = 10 // the others are thefts and purges
	}
	switch h.rand.IntN(numCases) {
	case 0, 1:
		h.Do("DELETE", path, "")
	case 2, 3:
		h.Do("POST", path+"/restore", "")
	case 4:
		h.Do("POST", path+"/rotate", "")
	case 5:
		h.enterRecords(d)
	case 6, 7:
		h.Do("PATCH", path, fmt.Sprintf(`{"dmarc_policy":%q}`, pick(h, "", "v=DMARC1; p=none", "v=DMARC1; p=reject")))
	case 8, 9:
		field := pick(h, "return_path_domain", "tracking_domain")
		resp := h.Do("PATCH", path+"/hosts", fmt.Sprintf(`{%q:"h%d.%s"}`, field, h.rand.IntN(100), d.Name))
		if resp.Code == http.StatusOK {
			h.enterRecords(servertest.Decode[api.Domain](h, resp))
		}
	case 10:
		h.runCommand("", "domain", "purge", d.ID, "--reason", "test", "--yes")
		h.purged = append(h.purged, d.ID)
		if h.rand.IntN(4) > 0 {
			h.addDomain(d.Tenant, d.Name, d.Mode)
		}
	case 11:
		h.reportTheft(d, pick(h, d.ID, d.ID, d.ID, "--tenant="+d.Tenant, "--pool=default", "--all"))
	case 12:
		if h.Do("PATCH", path, `{"pool":"bulk"}`).Code == http.StatusOK {
			h.RunKeyJobs()
			h.reportTheft(d, "--pool=bulk")
			h.RunKeyJobs()
			h.MustDo(http.StatusOK, "PATCH", path, `{"pool":"default"}`)
			h.moved = append(h.moved, d.ID)
		}
	case 13:
		h.Do("POST", path+"/rotate", "") // so that a generated key may succeed an imported one
		h.AdvanceTime(2 * time.Hour)
		h.RunKeyJobs()
		for _, key := range h.GetDetails(d.ID).Keys {
			if s, _ := h.StoredDomain(d.ID).SlotBySelector(key.Selector); s.FirstSigned != 0 && !s.Key.Imported {
				h.stolen = append(h.stolen, d.ID+key.PublicKey)
			}
		}
		id, _ := h.NewID()
		h.MustApply(state.StartRotation{ID: id, RotationSpec: state.EmergencyForTheft(d.Tenant)})
	}
}

// observe lets DNS checks and key jobs settle, and returns what clients then see, by subject.
func (h *history) observe(tokens []string) map[string]string {
	facts := map[string]string{}
	names := slices.Sorted(maps.Keys(h.entered))
	for range 4 {
		for _, name := range names {
			h.enterRecords(h.entered[name])
		}
		h.AdvanceTime(2 * time.Hour)
		h.RunKeyJobs()
	}
	for i, secret := range tokens {
		facts[fmt.Sprint("token ", i)] = fmt.Sprint("gets ", h.useToken(secret).Code)
	}
	for _, tenant := range h.tenants {
		action := h.GetSender("admin", tenant, "other.example").Action
		facts[tenant] = fmt.Sprint("may use the fallback: ", action == api.ActionFallback)
	}
	for _, name := range names {
		d := h.entered[name]
		sends := h.GetSender("admin", d.Tenant, name).Action == api.ActionSend
		facts[d.ID] = fmt.Sprintf("of %s sends from %s: %t, with %q", d.Tenant, name, sends, h.currentRecords(d))
	}
	return facts
}

var purgeReport = regexp.MustCompile(`^These domains had been purged.*\n.*\n  authd domain purge --reason '.*' (.+)\n$`)

// run runs the commands of script as a new admin. It returns the IDs that the script reports as
// purged, which is the only reason for which it may fail.
func (h *history) run(script string) (reported []string) {
	h.AddToken(accounts.AccessToken{Role: accounts.RoleAdmin})
	calls, stderr, err := recordCalls(h.T, script)
	if m := purgeReport.FindStringSubmatch(stderr); m != nil && err != nil {
		reported = strings.Fields(m[1])
	} else if err != nil || stderr != "" {
		h.Fatalf("sh = %v, %q, want silence, or a failure that reports purged domains", err, stderr)
	}
	for _, words := range calls {
		stdin, args := words[0], words[2:]
		h.Setenv("AUTHD_YES", words[1])
		for _, d := range h.entered {
			if slices.Contains(args, d.ID) {
				h.SetCustomerRecords(d, "")
			}
		}
		h.runCommand(stdin, args...)
	}
	return reported
}

func (h *history) runCommand(stdin string, args ...string) {
	server := httptest.NewServer(h.Handler)
	defer server.Close()
	h.Setenv("AUTHD_ADDR", server.URL)
	h.Setenv("AUTHD_TOKEN", h.Tokens["admin"])
	var out strings.Builder
	status := cli.Run(h.Context(), args, strings.NewReader(stdin), &out, &out)
	isNotReady := args[1] == "verify" && status == cli.ExitFailure // it has no key yet
	if status != cli.ExitOK && !isNotReady {
		h.Errorf("authd %q = %d, want success: %s", args, status, &out)
	}
}

// shellWith returns a command that runs script, with the given shell code in place of authd.
func shellWith(t *testing.T, authd, script string) *exec.Cmd {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "authd"), []byte("#!/bin/sh\n"+authd), 0o700); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "sh", "-c", script)
	cmd.Env = []string{"PATH=" + dir + ":" + os.Getenv("PATH")}
	return cmd
}

// parseScript is like [recordCalls], but the script must succeed in silence.
func parseScript(t *testing.T, script string) [][]string {
	calls, stderr, err := recordCalls(t, script)
	if err != nil || stderr != "" {
		t.Fatalf("sh = %v, %q, want silence from:\n%s", err, stderr, script)
	}
	return calls
}

// recordCalls returns the standard input, AUTHD_YES and the arguments of each call that a shell
// makes to authd.
func recordCalls(t *testing.T, script string) (calls [][]string, stderr string, err error) {
	const recorder = `exec >&3; cat; printf '\0%s' "${AUTHD_YES-false}" "$@"; printf '\1'`
	var messages strings.Builder
	cmd := shellWith(t, recorder, "exec 3>&1 >/dev/null\n"+script)
	cmd.Stderr = &messages
	out, err := cmd.Output()
	for call := range strings.FieldsFuncSeq(string(out), func(r rune) bool { return r == 1 }) {
		calls = append(calls, strings.Split(call, "\x00"))
	}
	return calls, messages.String(), err
}

func TestScriptContinuesAfterFailureAndReportsIt(t *testing.T) {
	script := node.ListUndone(state.Empty(), servertest.New(t).State())
	out, err := shellWith(t, `case "$*" in *acme) exit 1;; esac; echo "did $*"`, script).CombinedOutput()
	if want := `^did .*globex\n.*FAILED.*\n.*acme\n$`; err == nil || !regexp.MustCompile(want).Match(out) {
		t.Errorf("sh = %v, %q, want a failure and %s", err, out, want)
	}
}

// Root pastes the commands that failed, and customers choose the names in them.
func TestScriptQuotesFailedCommands(t *testing.T) {
	env := servertest.New(t)
	env.MustApply(accounts.AddTenant{ID: "hostile", Name: hostileText})
	script := node.ListUndone(state.Empty(), env.State())
	out, _ := shellWith(t, "exit 1", script).CombinedOutput()
	_, failed, _ := strings.Cut(string(out), "\n")
	got, want := parseScript(t, "export AUTHD_YES=true\n"+failed), parseScript(t, script)
	if !slices.EqualFunc(got, want, slices.Equal) {
		t.Errorf("pasting the failed commands runs %q, want %q", got, want)
	}
}

// The node's user can write text into the data that no command would accept.
func TestScriptQuotesForgedData(t *testing.T) {
	const text = "x\necho c >&2\n" + hostileText
	old := state.Empty()
	backup := servertest.New(t).State()
	for token := range backup.Accounts().Tokens() {
		token.ID = text
	}
	for tenant := range backup.Accounts().Tenants("") {
		*tenant = accounts.Tenant{ID: text, Name: text, Pool: text, Suspended: true}
	}
	for _, script := range []string{node.ListUndone(backup, old), node.ListUndone(old, backup)} {
		if len(parseScript(t, script)) == 0 {
			t.Errorf("the script has no commands:\n%s", script)
		}
	}
}

func newHistory(t *testing.T) *history {
	h := &history{Env: servertest.New(t), entered: map[string]api.Domain{}}
	h.SetDNSVerification(true)
	return h
}

func (h *history) addCustomer(name string) api.Domain {
	body := servertest.MustJSON(h.T, api.NewDomain{Tenant: "acme", FromAddress: name})
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", body))
	h.enterRecords(d)
	h.observe(nil)
	return d
}

func TestScriptRepeatsForgottenEmergency(t *testing.T) {
	h := newHistory(t)
	h.importSharedKey(generateKey(t))
	robbed, other := h.addCustomer("robbed.example"), h.addCustomer("other.example")
	backup := h.State()
	h.runCommand("", "rotation", "start-emergency", robbed.ID, h.domains[0].ID, "--reason=test")
	h.observe(nil)
	h.forgetEmergencies()
	script := node.ListUndone(backup, h.State())
	covered := map[string]bool{robbed.ID: true, h.domains[0].ID: true, other.ID: false, h.domains[1].ID: false}
	for id, want := range covered {
		if got := regexp.MustCompile("--all-keys .*" + id).MatchString(script); got != want {
			t.Errorf("the script covers %s: %t, want %t:\n%s", id, got, want, script)
		}
	}

	restored := backup.WithStolenImportsOf(h.State())
	if got := slices.Collect(restored.KeyStatus().StolenSharedKeys()); len(got) != 1 {
		t.Errorf("the restored state knows %d stolen imported keys, want 1", len(got))
	}
}

// A shared key ends on schedule in one domain, and only its successor is stolen.
func TestScriptSparesImportedKeyThatEndedBeforeTheft(t *testing.T) {
	h := newHistory(t)
	h.importSharedKey(generateKey(t))
	h.observe(nil)
	backup := h.State()
	d := h.domains[0]
	h.Do("POST", "/v1/domains/"+d.ID+"/rotate", "")
	h.passDays(25)
	h.MustApply(state.StartRotation{ID: state.ID{1}, RotationSpec: state.EmergencyForTheft(d.Tenant)})
	h.observe(nil)

	script := node.ListUndone(backup, h.State())
	h.Rebuild(t, backup.WithStolenImportsOf(h.State()))
	h.run(script)
	if got := h.listSafeImportedKeys(); len(got) != 2 {
		t.Errorf("the safe imported keys are %q, want both, after:\n%s", got, script)
	}
}

// Keys and domains end every day. That is no theft, and the backup finishes its own emergency.
func TestScriptIgnoresWhatEndedOnSchedule(t *testing.T) {
	h := newHistory(t)
	h.importSharedKey(generateKey(t))
	rotated, robbed, gone := h.addCustomer("a.example"), h.addCustomer("b.example"), h.addCustomer("c.example")
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+gone.ID, "")
	h.passDays(40) // its links keep it for 60
	h.runCommand("", "rotation", "start-emergency", robbed.ID, "--reason=test")
	backup := h.State()
	h.Do("POST", "/v1/domains/"+rotated.ID+"/rotate", "")
	for day := range 30 {
		h.AdvanceTime(16 * time.Hour)
		h.observe(nil) // takes eight hours
		if calls := parseScript(t, node.ListUndone(backup, h.State())); len(calls) > 0 {
			t.Fatalf("on day %d, the script runs %q, want nothing", day, calls)
		}
	}
	h.MustDo(http.StatusNotFound, "GET", "/v1/domains/"+gone.ID, "")
}

// The tenant has added the name again, but the script does not import a domain that is unverified.
func TestScriptReportsPurgedDomains(t *testing.T) {
	h := newHistory(t)
	d := h.addCustomer("moved.example")
	backup := h.State()
	h.runCommand("", "domain", "purge", d.ID, "--reason=moved", "--yes")
	h.AddDomain(d.Tenant, d.Name, d.Mode)
	out, err := shellWith(t, `echo "did $2"`, node.ListUndone(backup, h.State())).CombinedOutput()
	if want := `(?s)^did delete\nThese .* purge .*` + d.ID; err == nil || !regexp.MustCompile(want).Match(out) {
		t.Errorf("sh = %v, %q, want a failure and %s", err, out, want)
	}
}

// An import takes the tenant "null" for a missing value. The other tenants must get their domains.
func TestScriptImportsAroundInvalidRow(t *testing.T) {
	h := newHistory(t)
	backup := h.State()
	h.AddTenants("null")
	h.ObserveRecords(h.AddDomain("null", "odd.example", api.ModeCNAME), health.Good)
	d := h.addCustomer("shop.example")
	script := node.ListUndone(backup, h.State())
	h.Rebuild(t, backup)
	h.AddToken(accounts.AccessToken{Role: accounts.RoleAdmin})

	calls := parseScript(t, script)
	for _, words := range calls[:len(calls)-1] { // the last is the dry run
		h.runCommand(words[0], words[2:]...)
	}
	h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID, "")

	out, err := shellWith(t, `case "$*" in *--dry-run) exit 1;; esac`, script).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "still missing") {
		t.Errorf("sh = %v, %q, want a failure that reports the skipped row", err, out)
	}
}
