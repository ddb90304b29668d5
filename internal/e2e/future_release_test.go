package e2e

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

// A sourceEdit replaces a string that occurs exactly once in a source file.
type sourceEdit struct{ file, old, new string }

// speedupEdits are applied to both binaries of an upgrade test. They make nodes take snapshots and
// compact their logs after a few changes, so that a lagging follower needs a snapshot. They also
// raise the storage version after one second, unless it is pinned.
var speedupEdits = []sourceEdit{
	{"cluster/snapshot_policy.go", "maxTail   = 256 << 20", "maxTail   = 4 << 10"},
	{"cluster/snapshot_policy.go", "minTrailing  = 1024", "minTrailing  = 8"},
	{"cluster/snapshot_policy.go", "trailingSize = 512 << 20", "trailingSize = 1 << 10"},
	{"cluster/storage_version.go", "storageVersionEvery = time.Minute", "storageVersionEvery = 100 * time.Millisecond"},
	{"cluster/storage_version.go", "storageVersionAfter = 24 * time.Hour", "storageVersionAfter = time.Second"},
	{"internal/node/successor.go", "tooOldTime = 30 * time.Second", "tooOldTime = time.Second"},
}

// nextStorageVersion is the storage version of the release that [nextReleaseEdits] simulates.
const nextStorageVersion = 2

// nextReleaseEdits turn the current source into a simulated next release, as a maintainer would.
// They add a command with a new event, add a field to an existing command and to the stored domain,
// and change the behavior of the state machine, of zone rendering and of key rings.
//
// Unlike a build tag, edits leave no test-only code in the program.
var nextReleaseEdits = []sourceEdit{
	{"cluster/state/storage_version.go", "const KnownStorageVersion = 1", "const KnownStorageVersion = 2"},
	// Add a command.
	{"cluster/state/commands.go", "	entry[accounts.PatchTenant]{", "	entry[accounts.GreetTenant]{apply: ofAccounts((*accounts.Accounts).GreetTenant), since: 2},\n	entry[accounts.PatchTenant]{"},
	{"cluster/state/accounts/command.go", "// AddTenant ", `// GreetTenant tells a tenant that it is welcome.
type GreetTenant struct {
	ID string ` + "`cbor:\"1,keyasint\"`" + `
}

func (GreetTenant) Code() rule.Code { return 900 }

func (a *Accounts) GreetTenant(w rule.Writer, c GreetTenant) (changed bool, r *rule.Refusal) {
	w.Tell("tenant.greeted", c.ID, rule.NewFacts())
	return true, nil
}

// AddTenant `},
	{"internal/apiserver/platform/tenants.go", "	name := in.Body.Name\n", `	if in.Body.ID == "greeted" {
		if _, err := h.Write(ctx, in.Wait, "", accounts.GreetTenant{ID: in.Body.ID}); err != nil {
			return nil, err
		}
	}
	name := in.Body.Name
`},
	// Add a field to PatchDomain and to Domain.
	{"cluster/state/command.go", "	Names *Names `cbor:\"7,keyasint\"`\n}\n\nfunc (PatchDomain)", "	Names *Names `cbor:\"7,keyasint\"`\n	Colour string `cbor:\"90,keyasint,omitempty\" since:\"2\"`\n}\n\nfunc (PatchDomain)"},
	{"internal/apiserver/domains/domains.go", "	if command.DMARC != nil {\n", "	if in.Body.Labels != nil {\n		command.Colour = (*in.Body.Labels)[\"colour\"]\n	}\n	if command.DMARC != nil {\n"},
	{"cluster/state/apply_domain.go", "func (w domainRules) patch(d, old *Domain, c PatchDomain) (r *rule.Refusal) {\n", "func (w domainRules) patch(d, old *Domain, c PatchDomain) (r *rule.Refusal) {\n	if c.Colour != \"\" {\n		d.Colour = c.Colour\n	}\n"},
	{"cluster/state/model.go", "	DMARC  string // explicit policy of this domain; empty: none\n", "	DMARC  string // explicit policy of this domain; empty: none\n	Colour string\n"},
	{"cluster/state/record.go", "const recordVersion = 1", "const recordVersion = 2"},
	{"cluster/state/record.go", "func (d *Domain) version() byte {\n", "func (d *Domain) version() byte {\n	if d.Colour != \"\" {\n		return 2\n	}\n"},
	{"cluster/state/record.go", "func (d *Domain) life(c *codec) {\n", "func (d *Domain) life(c *codec) {\n	if c.version >= 2 {\n		c.text(&d.Colour)\n	}\n"},
	// Change behavior at storage version 2.
	{"cluster/state/accounts/tenant.go", "	a.number++\n", "	if a.number++; w.StorageVersion() >= 2 {\n		c.MaxDomains = 7\n	}\n"},
	// Change the signature of setup links, which every node must be able to verify.
	{"internal/apiserver/setup/links.go", "func signLink(", `func linkOwner(m state.Machine, d *state.Domain) *state.Domain {
	if m.StorageVersion().Number < 2 {
		return d
	}
	return &state.Domain{Tenant: d.Tenant + "+", LinksRevoked: d.LinksRevoked, ID: d.ID}
}

func signLink(`},
	{"internal/apiserver/setup/links.go", "secret := sealLink(key, d, ends)", "secret := sealLink(key, linkOwner(m, d), ends)"},
	{"internal/apiserver/setup/links.go", "signLink(key, raw[:linkSigned], d))\n", "signLink(key, raw[:linkSigned], d)) || hmac.Equal(raw[linkSigned:], signLink(key, raw[:linkSigned], linkOwner(m, d)))\n"},
	{"keys/policy.go", "func (p Policy) holdFrom(at int64) int64 {\n", "func (p Policy) holdFrom(at int64) int64 {\n	if p.StorageVersion >= 2 {\n		p.SignerHold += time.Hour\n	}\n"},
	{"zone/pool.go", "	out := &Pool{number: p.Number, serial: p.Serial}\n", "	if p.StorageVersion >= 2 && p.SPFAll == \"~all\" {\n		p.SPFAll = \"-all\"\n	}\n	out := &Pool{number: p.Number, serial: p.Serial}\n"},
}

// writeOverlay writes edited copies of source files to dir, and returns the path of a file for "go
// build -overlay" that lists them.
func writeOverlay(t *testing.T, dir string, edits []sourceEdit) string {
	t.Helper()
	replace := map[string]string{}
	for _, e := range edits {
		path, err := filepath.Abs(filepath.Join("../..", e.file))
		if err != nil {
			t.Fatal(err)
		}
		edited := replace[path]
		if edited == "" {
			edited = path
		}
		text, err := os.ReadFile(edited)
		if err != nil {
			t.Fatal(err)
		}
		if n := strings.Count(string(text), e.old); n != 1 {
			t.Errorf("%s has this %d times, and the test replaces it once: %q", e.file, n, e.old)
		}
		replace[path] = filepath.Join(dir, strings.ReplaceAll(e.file, "/", "-"))
		if err := os.WriteFile(replace[path], []byte(strings.Replace(string(text), e.old, e.new, 1)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	list, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(path, list, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestSourceEditsApply(t *testing.T) {
	writeOverlay(t, t.TempDir(), slices.Concat(speedupEdits, nextReleaseEdits))
}

// TestReplicasAgreeAcrossVersionBump runs the state machine's determinism test on the simulated
// next release, whose behavior changes when the log raises the storage version. Replicas must agree
// whether they applied the log live, replayed it or loaded a snapshot.
func TestReplicasAgreeAcrossVersionBump(t *testing.T) {
	markLongParallel(t)
	compileMu.Lock()
	defer compileMu.Unlock()
	c := exec.Command("go", "test", "-short", "-vet=off", "-overlay", writeOverlay(t, t.TempDir(), nextReleaseEdits), "-run", "^TestSameLogSameMachine$", "../../cluster/state")
	if out, err := c.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// compileMu serializes builds of edited source. Later builds then find the packages in Go's build
// cache, which saves minutes.
var compileMu sync.Mutex

// buildWithEdits builds authd with edits applied, and writes the binary to path.
func buildWithEdits(t *testing.T, path string, edits []sourceEdit) {
	t.Helper()
	compileMu.Lock()
	defer compileMu.Unlock()
	if out, err := exec.Command("go", "build", "-ldflags=-w", "-overlay", writeOverlay(t, t.TempDir(), edits), "-o", path, "../../cmd/authd").CombinedOutput(); err != nil {
		t.Fatalf("building %s: %v\n%s", filepath.Base(path), err, out)
	}
}
