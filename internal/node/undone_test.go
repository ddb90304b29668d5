package node_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/cli"
	"authd/internal/node"
	"authd/internal/testenv"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
)

// hostileText prints something, or breaks the script, wherever a shell sees it unquoted.
const hostileText = "it's \"$(echo a >&2)\" `echo b >&2`; \\"

// After a random history, a restore and the script, clients must see what they saw before the
// restore, and no stolen key may be left. A real shell reads the script.
func TestScriptRepeatsWhatRestoreUndid(t *testing.T) {
	seeds := uint64(2)
	if testenv.Integration {
		seeds = testenv.Size[uint64](20, 500)
	}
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
			h.makeChanges()
			backup := h.State()
			tokens := h.tokens // newer ones are lost
			h.makeChanges()
			want := h.observe(tokens)

			script := node.ListUndone(backup, h.State())
			t.Log(script)
			h.Rebuild(t, backup)
			h.run(script)
			for i, got := range h.observe(tokens) {
				if got != want[i] {
					t.Errorf("after the script, %s\nwant %s", got, want[i])
				}
			}
			for d := range h.State().Domains(state.ID{}) {
				for _, key := range h.GetDetails(d.ID.String()).Keys {
					if slices.Contains(h.stolen, key.PublicKey) && !key.Leaked {
						t.Errorf("the stolen key %s of %s counts as safe", key.Selector, d.ID)
					}
				}
			}
		})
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
	stolen  []string              // public keys
}

func pick[T any](h *history, list ...T) T { return list[h.rand.IntN(len(list))] }

func (h *history) makeChanges() {
	for range 30 {
		h.AdvanceTime(time.Minute)
		h.changeAccount(pick(h, h.tenants...))
		if len(h.domains) > 0 {
			h.changeDomain(pick(h, h.domains...))
		}
		h.RunKeyJobs()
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

// currentRecords returns the records that d asks for, or nil if it is deleted.
func (h *history) currentRecords(d api.Domain) (records []string) {
	resp := h.Do("GET", "/v1/domains/"+d.ID, "")
	if resp.Code != http.StatusOK || h.StoredDomain(d.ID).State == state.DomainDeleting {
		return nil
	}
	for _, r := range servertest.Decode[api.Domain](h, resp).Records {
		records = append(records, r.Name+" "+r.Value)
	}
	return records
}

func (h *history) changeDomain(d api.Domain) {
	path := "/v1/domains/" + d.ID
	if h.Do("GET", path, "").Code != http.StatusOK {
		return
	}
	switch h.rand.IntN(10) {
	case 0, 1:
		h.Do("DELETE", path, "")
	case 2, 3:
		h.Do("POST", path+"/restore", "")
	case 4:
		h.runCommand("", "domain", "purge", d.ID, "--reason", "test")
		h.addDomain(d.Tenant, d.Name, d.Mode)
	case 5:
		for _, key := range h.GetDetails(d.ID).Keys {
			h.stolen = append(h.stolen, key.PublicKey)
		}
		scope := pick(h, d.ID, d.ID, d.ID, "--tenant="+d.Tenant, "--pool=default", "--all")
		h.runCommand("", "rotation", "start-emergency", scope, "--all-keys", "--reason", hostileText)
	case 6:
		h.enterRecords(d)
	}
}

// observe lets DNS checks and key jobs settle, and returns what clients then see.
func (h *history) observe(tokens []string) (facts []string) {
	names := slices.Sorted(maps.Keys(h.entered))
	for range 4 {
		for _, name := range names {
			h.enterRecords(h.entered[name])
		}
		h.AdvanceTime(2 * time.Hour)
		h.RunKeyJobs()
	}
	for i, secret := range tokens {
		facts = append(facts, fmt.Sprintf("token %d gets %d", i, h.useToken(secret).Code))
	}
	for _, tenant := range h.tenants {
		action := h.GetSender("admin", tenant, "other.example").Action
		facts = append(facts, fmt.Sprintf("%s may use the fallback: %t", tenant, action == api.ActionFallback))
	}
	for _, name := range names {
		d := h.entered[name]
		sends := h.GetSender("admin", d.Tenant, name).Action == api.ActionSend
		facts = append(facts, fmt.Sprintf("%s sends from %s: %t, with %q", d.Tenant, name, sends, h.currentRecords(d)))
	}
	return facts
}

// run runs the commands of script as a new admin.
func (h *history) run(script string) {
	h.AddToken(accounts.AccessToken{Role: accounts.RoleAdmin})
	for _, words := range parseScript(h.T, script) {
		stdin, args := words[0], words[1:]
		for _, d := range h.entered {
			if slices.Contains(args, d.ID) {
				h.SetCustomerRecords(d, "")
			}
		}
		h.runCommand(stdin, args...)
	}
}

func (h *history) runCommand(stdin string, args ...string) {
	server := httptest.NewServer(h.Handler)
	defer server.Close()
	h.Setenv("AUTHD_ADDR", server.URL)
	h.Setenv("AUTHD_TOKEN", h.Tokens["admin"])
	h.Setenv("AUTHD_YES", "true")
	var out strings.Builder
	status := cli.Run(h.Context(), args, strings.NewReader(stdin), &out, &out)
	isNotReady := args[1] == "verify" && status == cli.ExitFailure // it has no key yet
	if status != cli.ExitOK && !isNotReady {
		h.Errorf("authd %q = %d, want success: %s", args, status, &out)
	}
}

// parseScript returns the standard input and the arguments of each call that a shell makes to authd.
func parseScript(t *testing.T, script string) (calls [][]string) {
	const recorder = `authd() { cat; printf '\0%s' "$@"; printf '\1'; }` + "\n"
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), "sh", "-c", recorder+script)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil || stderr.Len() > 0 {
		t.Fatalf("sh = %v, %q, want silence from:\n%s", err, &stderr, script)
	}
	for call := range strings.FieldsFuncSeq(string(out), func(r rune) bool { return r == 1 }) {
		calls = append(calls, strings.Split(call, "\x00"))
	}
	return calls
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

func TestScriptWarnsOfForgottenEmergencies(t *testing.T) {
	env := servertest.New(t)
	backup := env.State()
	for i := range state.MaxStoredRotations + 1 {
		env.MustApply(state.StartRotation{ID: state.ID{1, byte(i)}, RotationSpec: state.EmergencyForTheft("acme")})
		env.FinishSweeps()
	}
	if script := node.ListUndone(backup, env.State()); !strings.Contains(script, "WARNING") {
		t.Errorf("the script has no warning:\n%s", script)
	}
	if script := node.ListUndone(env.State(), env.State()); strings.Contains(script, "WARNING") {
		t.Errorf("the script warns although the backup has every emergency:\n%s", script)
	}
}
