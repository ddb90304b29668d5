// Package nextrelease builds the programs for the upgrade tests in test/e2e. It edits authd's source
// to simulate the next release, so that a new storage version can be tested before one exists. All
// else is tested against the real previous release.
package nextrelease

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"authd/test/integration/testbed"
)

// A sourceEdit replaces a string that occurs exactly once in a source file.
type sourceEdit struct{ file, old, new string }

// fastUpgradeSourceEdits are applied to both binaries of an upgrade test. They make nodes take
// snapshots and compact their logs after a few changes, so that a lagging follower needs a
// snapshot. They also raise the storage version after one second, unless it is pinned.
var fastUpgradeSourceEdits = []sourceEdit{
	{"cluster/snapshot_policy.go", "maxLogTailBytes   = 256 << 20", "maxLogTailBytes   = 4 << 10"},
	{"cluster/snapshot_policy.go", "minTrailingLogs  = 1024", "minTrailingLogs  = 8"},
	{"cluster/snapshot_policy.go", "maxTrailingBytes = 512 << 20", "maxTrailingBytes = 1 << 10"},
	{"cluster/storage_version.go", "storageVersionPollInterval = time.Minute",
		"storageVersionPollInterval = 100 * time.Millisecond"},
	{"cluster/storage_version.go", "storageVersionRaiseDelay = 24 * time.Hour",
		"storageVersionRaiseDelay = time.Second"},
	{"internal/apiserver/request/table.go", `"rotate-kek":`, `"lead": admin, "compare": admin, "rotate-kek":`},
	{"internal/apiserver/nodes/members.go", "a.registerBackups(routes)", "a.registerBackups(routes)" + controlRoutes},
	{"cluster/consistency.go", "type checksumRequest ", compareMethod + "type checksumRequest "},
}

// controlRoutes lets an upgrade test choose the leader, and run the hourly consistency check.
const controlRoutes = `
	lead := request.Op("lead", "POST /v1/cluster/lead", "")
	routes.Register(lead, func(ctx context.Context, _ *struct{}) (*struct{}, error) {
		members := a.Members.(interface{ TransferLeadership(context.Context, string) error })
		return nil, toMembershipError(members.TransferLeadership(ctx, a.NodeID))
	})
	compare := request.Op("compare", "POST /v1/cluster/compare", "")
	routes.Register(compare, func(ctx context.Context, _ *struct{}) (*struct{ Body string }, error) {
		verdict, err := a.Node.(interface{ Compare(context.Context) (string, error) }).Compare(ctx)
		return &struct{ Body string }{verdict}, toMembershipError(err)
	})`

// compareMethod starts a consistency check, and returns its verdict.
const compareMethod = `
func (n *Node) Compare(ctx context.Context) (string, error) {
	_, index, err := n.Propose(ctx, Actor{ID: "consistency-check"}, state.CheckConsistency{})
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, n.tuning.checksumTimeout+time.Second)
	defer cancel()
	for range ticks(ctx, checksumPollInterval) {
		if r := n.consistencyChecker.lastConclusive(); r.index >= index {
			return string(r.verdict), nil
		}
	}
	return string(verdictTooFewResponses), nil
}
`

// StorageVersion is the storage version of the release that [BuildNext] simulates.
const StorageVersion = 8

// nextReleaseSourceEdits turn the current source into a simulated next release, as a maintainer
// would. They add a command with a new event, add a field to an existing command and to the stored
// domain, and change the behavior of the state machine, of zone rendering and of key rings.
//
// Unlike a build tag, edits leave no test-only code in the program.
var nextReleaseSourceEdits = []sourceEdit{
	{"state/store_version.go", "const MaxStorageVersion = 7", "const MaxStorageVersion = 8"},
	// Add a command.
	{"state/write_commands.go", "var commandsByCode = newCommandTable(\n",
		"var commandsByCode = newCommandTable(\n\tdefine(onAccounts((*accounts.Accounts).GreetTenant), noTenant),\n"},
	{"state/accounts/command.go", "// AddTenant ", `// GreetTenant tells a tenant that it is welcome.
type GreetTenant struct {
	ID string ` + "`cbor:\"1,keyasint\"`" + `
}

func (GreetTenant) Code() apply.Code { return 900 }

func (GreetTenant) MinStorageVersion() uint16 { return 8 }

func (a *Accounts) GreetTenant(w apply.Writer, c GreetTenant) (changed bool, r *apply.Rejection) {
	w.Audit("greeting", c.ID, nil, apply.Fields{"text": "welcome"})
	return true, nil
}

// AddTenant `},
	{"internal/apiserver/platform/tenants.go", "	command := accounts.AddTenant{", `	if in.Body.ID == "greeted" {
		if _, err := a.Writer.Write(ctx, in.WaitParam, "", accounts.GreetTenant{ID: in.Body.ID}); err != nil {
			return nil, err
		}
	}
	command := accounts.AddTenant{`},
	// Add a field to PatchDomain and to Domain.
	{"state/domain_lifecycle.go", "}\n\nfunc (PatchDomain)",
		"\tColour string `cbor:\"90,keyasint,omitzero\" since:\"8\"`\n}\n\nfunc (PatchDomain)"},
	{"internal/apiserver/domains/domains.go", "	if command.DMARC != nil {\n",
		`	if in.ReasonParam.Reason == "blue" {
		command.Colour = "blue"
	}
	if command.DMARC != nil {
`},
	{"state/domain_lifecycle.go", "func (w *writer) applyPatch(d *Domain, c PatchDomain) (r *apply.Rejection) {\n", "func (w *writer) applyPatch(d *Domain, c PatchDomain) (r *apply.Rejection) {\n\tif c.Colour != \"\" {\n\t\td.Colour = c.Colour\n\t}\n"},
	{"state/domain.go", "\ntype Domain struct {\n", "\ntype Domain struct {\n\tColour string\n"},
	{"state/store_domain.go", "const domainFormatVersion = 4", "const domainFormatVersion = 5"},
	{"state/store_domain.go", "\tc.formatVersion = domainFormatVersion\n",
		"\tc.formatVersion = 4\n\tif d.Colour != \"\" {\n\t\tc.formatVersion = 5\n\t}\n"},
	{"state/store_domain.go", "func (c *domainCodec) lifecycle(d *Domain) {\n",
		"func (c *domainCodec) lifecycle(d *Domain) {\n\tif c.formatVersion >= 5 {\n\t\tc.String(&d.Colour)\n\t}\n"},
	// Change behavior at storage version 8.
	{"state/accounts/tenant.go", "\ta.storeTenant(added)\n",
		"\tif w.StorageVersion() >= 8 {\n\t\tadded.CreatedAt++\n\t}\n\ta.storeTenant(added)\n"},
	// Change the signature of setup links, which every node must be able to verify.
	{"internal/apiserver/setup/links.go", "func linkMAC(",
		`func linkOwner(st state.State, d *state.Domain) *state.Domain {
	if st.StorageVersion().Number < 8 {
		return d
	}
	return &state.Domain{Tenant: d.Tenant + "+", ID: d.ID}
}

func linkMAC(`},
	{"internal/apiserver/setup/links.go", "secret := signedLinkSecret(key, d, ",
		"secret := signedLinkSecret(key, linkOwner(st, d), "},
	{"internal/apiserver/setup/links.go", "linkMAC(key, raw[:linkMACOffset], d))\n",
		"linkMAC(key, raw[:linkMACOffset], d)) || hmac.Equal(raw[linkMACOffset:], linkMAC(key, raw[:linkMACOffset], linkOwner(st, d)))\n"},
	{"state/key_clock.go", "func (st State) KeyTiming() keys.Timing {\n",
		`func (st State) KeyTiming() keys.Timing {
	timing := st.oldKeyTiming()
	if st.storageVersion() >= 8 {
		timing.Lease += 3600
	}
	return timing
}

func (st State) oldKeyTiming() keys.Timing {
`},
	{"zone/pool.go", "	out := &Pool{serial: p.Serial}\n",
		"	if p.StorageVersion >= 8 && p.SPFAll == \"~all\" {\n		p.SPFAll = \"-all\"\n	}\n	out := &Pool{serial: p.Serial}\n"},
}

// currentSource is the root of the repository, as seen from a package in test.
const currentSource = "../.."

// writeGoBuildOverlay writes edited copies of files below the directory source, and returns the
// path of a file for "go build -overlay" that lists them.
func writeGoBuildOverlay(t *testing.T, source string, edits []sourceEdit) string {
	t.Helper()
	dir := t.TempDir()
	replace := map[string]string{}
	for _, e := range edits {
		path, err := filepath.Abs(filepath.Join(source, e.file))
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
			t.Errorf("%s contains %q %d times, want exactly once", path, e.old, n)
		}
		replace[path] = filepath.Join(dir, strings.ReplaceAll(e.file, "/", "-"))
		if err := os.WriteFile(replace[path],
			[]byte(strings.Replace(string(text), e.old, e.new, 1)), 0o600); err != nil {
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

// compileMu serializes builds of edited source. Later builds then find the packages in Go's build
// cache, which saves minutes.
var compileMu sync.Mutex

// BuildCurrent writes a binary of the current source to path. It takes snapshots and raises the
// storage version early, and lets a test choose the leader and run a consistency check.
func BuildCurrent(t *testing.T, path string) {
	t.Helper()
	buildWithEdits(t, path, currentSource, "", fastUpgradeSourceEdits)
}

// BuildPrevious is like [BuildCurrent], for [testbed.PreviousRelease]. It needs the git history.
func BuildPrevious(t *testing.T, path string) {
	t.Helper()
	buildWithEdits(t, path, testbed.PreviousSource(t), testbed.PreviousRelease, fastUpgradeSourceEdits)
}

// BuildNext is like [BuildCurrent], for the simulated next release.
func BuildNext(t *testing.T, path string) {
	t.Helper()
	buildWithEdits(t, path, currentSource, "", slices.Concat(fastUpgradeSourceEdits, nextReleaseSourceEdits))
}

// buildWithEdits builds authd from the directory source with edits applied, and writes the binary to
// path. The binary reports release as its version, unless that is empty.
func buildWithEdits(t *testing.T, path, source, release string, edits []sourceEdit) {
	t.Helper()
	compileMu.Lock()
	defer compileMu.Unlock()
	// The source of an earlier release may have another module path.
	module, err := exec.Command("go", "-C", source, "list", "-m").Output()
	if err != nil {
		t.Fatalf("read the module path in %s: %v", source, err)
	}
	// With -trimpath, the build cache also works for source in a temporary directory.
	build := exec.Command("go", "build", "-trimpath", "-buildvcs=false",
		"-ldflags=-w -X "+strings.TrimSpace(string(module))+"/internal/node/buildinfo.release="+release,
		"-overlay", writeGoBuildOverlay(t, source, edits), "-o", path, "./cmd/authd")
	build.Dir = source
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("building %s: %v\n%s", filepath.Base(path), err, out)
	}
}
