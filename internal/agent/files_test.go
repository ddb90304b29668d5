package agent

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"hash/fnv"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/api"
	"authd/internal/keyclient"
)

// testKeys are some private keys. To make one takes a few milliseconds.
var testKeys = sync.OnceValue(func() (all []string) {
	const smallest = 1024 // bits that Go takes
	for range 16 {
		key, err := rsa.GenerateKey(rand.Reader, smallest)
		if err != nil {
			panic(err)
		}
		der, err := x509.MarshalPKCS8PrivateKey(key)
		if err != nil {
			panic(err)
		}
		all = append(all, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})))
	}
	return all
})

// testKey is the private key of a selector.
func testKey(domain, selector string) string {
	h := fnv.New32a()
	h.Write([]byte(selector + "._domainkey." + domain))
	return testKeys()[h.Sum32()%uint32(len(testKeys()))]
}

// keysOf gives the keys that a feed's item names.
func keysOf(all map[string]api.FromDomainKeys) func(context.Context, string) (api.SigningDocument, error) {
	return func(_ context.Context, from string) (s api.SigningDocument, err error) {
		for _, k := range all[from].Selectors {
			s.Selectors = append(s.Selectors, api.SigningKey{
				Selector: k.Selector, Domain: k.Domain, Algorithm: k.Algorithm, Key: api.SecretString(testKey(k.Domain, k.Selector)),
			})
		}
		return s, nil
	}
}

func signed(from string, selectors ...string) api.FromDomainKeys {
	s := api.FromDomainKeys{From: from, Domain: "send." + from}
	for _, one := range selectors {
		s.Selectors = append(s.Selectors, api.SigningSelector{Selector: one, Domain: s.Domain, Algorithm: "rsa", Checksum: api.KeyChecksum("")})
	}
	return s
}

func openFiles(t *testing.T, format, dir string, at *clock) *files {
	t.Helper()
	o := output{Format: format, Dir: dir}
	d, err := o.disk()
	if err != nil {
		t.Fatal(err)
	}
	d.SyncWrites = false // this test ends processes, and no machines
	f := &files{output: o, hold: maxHold, disk: d, logger: slog.New(slog.DiscardHandler), now: at.get}
	f.report = func(context.Context, api.KeyUsageReport) error { return nil }
	if err := f.open(); err != nil {
		t.Fatal(err)
	}
	return f
}

// part is what the feed says after another part.
func part(after string, next int, items ...api.FromDomainKeys) api.SigningChanges {
	return api.SigningChanges{Items: items, Next: fmt.Sprint(next), First: after == "", Complete: true}
}

// usable reads the files as the mail server does, and gives the selectors with which it signs, by the domain in From:.
func usable(t *testing.T, format, dir string) map[string]string {
	t.Helper()
	read := func(name string) map[string]string {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if errors.Is(err, os.ErrNotExist) {
			return nil
		} else if err != nil {
			t.Fatal(err)
		}
		return readLines(text)
	}
	key := func(from, domain, selector, path string) {
		if text, err := os.ReadFile(path); err != nil || string(text) != testKey(domain, selector) {
			t.Fatalf("%s: %s signs with the selector %s of %s, and its file has another key, or none: %d bytes, %v", format, from, selector, domain, len(text), err)
		}
	}
	out := map[string]string{}
	switch format {
	case "opendkim":
		names := read("KeyTable")
		for _, line := range read("SigningTable") {
			pattern, name, _ := strings.Cut(line, " ")
			if name == "no-key" {
				continue
			}
			_, value, ok := strings.Cut(names[name], " ")
			if !ok {
				t.Fatalf("the SigningTable names the key %s, and the KeyTable does not have it", name)
			}
			s := strings.SplitN(value, ":", 3)
			key(name, s[0], s[1], s[2])
			if from, ok := strings.CutPrefix(pattern, "*@"); ok && !strings.HasPrefix(from, "*.") {
				out[from] = s[1]
			}
		}
	case "exim":
		selectors := read("selectors")
		for word, line := range read("domains") {
			domain := strings.TrimPrefix(line, word+" ")
			if domain == api.NoKeyDelay || domain == api.NoKeyReject {
				continue
			}
			selector, ok := strings.CutPrefix(selectors[domain+":"], domain+": ")
			if !ok {
				t.Fatalf("domains names %s, and selectors does not have it", domain)
			}
			key(word, domain, selector, filepath.Join(dir, "keys", domain, selector+".pem"))
			if !strings.HasPrefix(word, "*.") {
				out[strings.TrimSuffix(word, ":")] = selector
			}
		}
	case "pem":
		for _, line := range read("keys.txt") {
			s := strings.Fields(line)
			if len(s) == 2 {
				continue // delay or refuse
			}
			key(s[0], s[1], s[2], s[4])
			out[s[0]] = s[2]
		}
	}
	return out
}

var errKilled = errors.New("killed")

// The agent is killed before each of its steps, in turn. The mail server can use the files at each of these moments, and
// the next agent completes them.
func TestKilledAnywhereTheFilesWork(t *testing.T) {
	before := map[string]api.FromDomainKeys{"acme.example": signed("acme.example", "a1"), "zeta.example": signed("zeta.example", "z1"), "old.example": signed("old.example", "o1")}
	after := map[string]api.FromDomainKeys{"acme.example": signed("acme.example", "a2"), "zeta.example": signed("zeta.example", "z1"), "new.example": signed("new.example", "n1")}
	news := part("1", 2, after["acme.example"], after["new.example"], api.FromDomainKeys{From: "old.example"})
	allowed := map[string][]string{"acme.example": {"a1", "a2"}, "zeta.example": {"z1"}, "old.example": {"o1", ""}, "new.example": {"n1", ""}}
	kills := 0
	for _, format := range slices.Sorted(maps.Keys(formats)) {
		for last := 0; ; last++ {
			dir, at := t.TempDir(), &clock{now: begin}
			f := openFiles(t, format, dir, at)
			f.fetch = keysOf(before)
			if err := f.take(t.Context(), part("", 1, slices.Collect(maps.Values(before))...)); err != nil {
				t.Fatal(err)
			}
			at.pass(time.Hour)
			steps, where := 0, ""
			f.fetch = keysOf(after)
			f.disk.BeforeStep = func(step string) error {
				if steps++; steps > last {
					if where == "" {
						where = step
					}
					return errKilled // a dead process does nothing more
				}
				return nil
			}
			err := f.take(t.Context(), news)
			got := usable(t, format, dir)
			for from, selectors := range allowed {
				if !slices.Contains(selectors, got[from]) {
					t.Fatalf("%s, killed before step %d (%s): %s signs with %q", format, last, where, from, got[from])
				}
			}
			if err == nil {
				break
			}
			kills++
			if !errors.Is(err, errKilled) {
				t.Fatal(err)
			}
			f = openFiles(t, format, dir, at)
			if f.state.Cursor != "1" {
				t.Fatalf("%s, killed before step %d (%s): the next agent goes on at %q", format, last, where, f.state.Cursor)
			}
			f.fetch = keysOf(after)
			if err := f.take(t.Context(), news); err != nil {
				t.Fatal(err)
			}
			if got := usable(t, format, dir); !maps.Equal(got, map[string]string{"acme.example": "a2", "zeta.example": "z1", "new.example": "n1"}) {
				t.Fatalf("%s, after a kill before step %d (%s): %v", format, last, where, got)
			}
			if left, _ := filepath.Glob(filepath.Join(dir, "*", "*", keyclient.TempPrefix+"*")); len(left) > 0 {
				t.Fatalf("files of the killed agent stay: %v", left)
			}
		}
	}
	t.Logf("%d kills", kills)
	if kills < 30 {
		t.Errorf("only %d steps found: the test looks for the wrong thing", kills)
	}
}

func TestOldPrivateKeysAreDeletedWhenNobodyNeedsThem(t *testing.T) {
	dir, at := t.TempDir(), &clock{now: begin}
	f := openFiles(t, "pem", dir, at)
	old := filepath.Join(dir, keyName("send.acme.example", "a1"))
	for i, selector := range []string{"a1", "a2"} {
		now := signed("acme.example", selector)
		f.fetch = keysOf(map[string]api.FromDomainKeys{"acme.example": now})
		if err := f.take(t.Context(), part(f.state.Cursor, i+1, now)); err != nil {
			t.Fatal(err)
		}
	}
	for _, step := range []struct {
		passes time.Duration
		there  bool
	}{{linger - time.Minute, true}, {tidyTime, false}} {
		at.pass(step.passes)
		if err := f.take(t.Context(), part("2", 3)); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(old); (err == nil) != step.there {
			t.Errorf("the old key is there: %t, want %t", err == nil, step.there)
		}
	}
	if got := usable(t, "pem", dir); got["acme.example"] != "a2" {
		t.Error(got)
	}
}

// One domain without keys must not stop the others, and its old key goes on.
func TestADomainWhoseKeysNobodyGivesWaitsAlone(t *testing.T) {
	dir, at := t.TempDir(), &clock{now: begin}
	f := openFiles(t, "opendkim", dir, at)
	good := map[string]api.FromDomainKeys{"acme.example": signed("acme.example", "a1"), "zeta.example": signed("zeta.example", "z1")}
	f.fetch = keysOf(good)
	if err := f.take(t.Context(), part("", 1, good["acme.example"], good["zeta.example"])); err != nil {
		t.Fatal(err)
	}
	at.pass(time.Hour)
	next := map[string]api.FromDomainKeys{"acme.example": signed("acme.example", "a2"), "zeta.example": signed("zeta.example", "z2")}
	f.fetch = func(ctx context.Context, from string) (api.SigningDocument, error) {
		if from == "acme.example" {
			return api.SigningDocument{}, errors.New("the node cannot open the key")
		}
		return keysOf(next)(ctx, from)
	}
	if err := f.take(t.Context(), part("1", 2, next["acme.example"], next["zeta.example"])); err != nil {
		t.Fatal(err)
	}
	if got := usable(t, "opendkim", dir); got["acme.example"] != "a1" || got["zeta.example"] != "z2" {
		t.Error(got)
	}
	metrics := func() string {
		s := start(t, newCluster(), nil)
		s.files = []*files{f}
		body, _ := s.get(t, "/metrics", http.StatusOK)
		return body
	}
	f.Name = "mx-1"
	if want := fmt.Sprintf("\nauthd_agent_files_timestamp_seconds{server=\"mx-1\"} %d\n", begin.Unix()); !strings.Contains(metrics(), want) {
		t.Errorf("while a key is missing, the metrics do not have %q:\n%s", want, metrics())
	}
	f.fetch = keysOf(next)
	if err := f.take(t.Context(), part("2", 3)); err != nil {
		t.Fatal(err)
	}
	if got := usable(t, "opendkim", dir); got["acme.example"] != "a2" {
		t.Error(got)
	}
	if want := fmt.Sprintf("{server=\"mx-1\"} %d\n", begin.Add(time.Hour).Unix()); !strings.Contains(metrics(), want) {
		t.Errorf("after all keys came, the metrics do not have %q:\n%s", want, metrics())
	}
}

func TestTheMailServerReloadsAfterTheTables(t *testing.T) {
	dir, at := t.TempDir(), &clock{now: begin}
	f := openFiles(t, "opendkim", dir, at)
	copied := filepath.Join(t.TempDir(), "copy")
	f.Reload = []string{"/bin/cp", filepath.Join(dir, "SigningTable"), copied}
	acme := signed("acme.example", "a1")
	f.fetch = keysOf(map[string]api.FromDomainKeys{"acme.example": acme})
	if err := f.take(t.Context(), part("", 1, acme)); err != nil {
		t.Fatal(err)
	}
	if text, err := os.ReadFile(copied); err != nil || !strings.Contains(string(text), "\n*@acme.example acme.example\n") {
		t.Errorf("at the reload, the table has %q (%v)", text, err)
	}
	f.Reload = []string{"/bin/cp", "/nonexistent", copied}
	f.fetch = keysOf(map[string]api.FromDomainKeys{"acme.example": signed("acme.example", "a2")})
	if err := f.take(t.Context(), part("1", 2, signed("acme.example", "a2"))); err == nil || !strings.Contains(err.Error(), "/nonexistent") {
		t.Errorf("a reload that fails: %v", err)
	}
	if f.state.Cursor != "1" {
		t.Error("the agent would not try the reload again")
	}
}

// A node that is behind gives the key that the same selector had before.
func TestFilesGetTheKeyThatTheFeedNames(t *testing.T) {
	dir := t.TempDir()
	f := openFiles(t, "pem", dir, &clock{now: begin})
	acme := signed("acme.example", "a1")
	acme.Selectors[0].Checksum = api.KeyChecksum("new")
	asked := 0
	f.fetch = func(context.Context, string) (s api.SigningDocument, err error) {
		s.Selectors = []api.SigningKey{{Selector: "a1", Domain: acme.Domain, Algorithm: "rsa", Key: api.SecretString(testKey("", "old")), PublicKey: "old"}}
		if asked++; asked > 2 {
			s.Selectors[0].Key, s.Selectors[0].PublicKey = api.SecretString(testKey(acme.Domain, "a1")), "new"
		}
		return s, nil
	}
	if err := f.take(t.Context(), part("", 1, acme)); err != nil {
		t.Fatal(err)
	}
	if got := usable(t, "pem", dir); got["acme.example"] != "a1" || asked != 3 {
		t.Errorf("%v after %d questions", got, asked)
	}
}

func TestNamesCannotLeaveTheDirectory(t *testing.T) {
	f := openFiles(t, "pem", t.TempDir(), &clock{now: begin})
	for _, k := range []api.SigningKey{{Selector: "../../x", Domain: "a.example"}, {Selector: "x", Domain: ".."}, {Selector: "a b", Domain: "a.example"}, {Selector: "", Domain: "a"}} {
		if _, err := f.writeKey(k); err == nil {
			t.Errorf("%q of %q was written", k.Selector, k.Domain)
		}
	}
}

func TestAuthdHearsWhichKeysAreInUseAfterTheReload(t *testing.T) {
	f := openFiles(t, "pem", t.TempDir(), &clock{now: begin})
	var said []api.KeyUsageReport
	f.report = func(_ context.Context, in api.KeyUsageReport) error { said = append(said, in); return nil }
	f.Reload = []string{"/bin/false"}
	acme := signed("acme.example", "a1")
	f.fetch = keysOf(map[string]api.FromDomainKeys{"acme.example": acme})
	if err := f.take(t.Context(), part("", 1, acme)); err == nil || len(said) != 0 {
		t.Fatalf("after a reload that failed (%v), the agent says %v", err, said)
	}
	f.Reload = nil
	for i, step := range []struct {
		item api.FromDomainKeys
		want []string
	}{{acme, []string{"a1"}}, {signed("acme.example", "a2"), []string{"a2"}}, {api.FromDomainKeys{From: "acme.example"}, nil}} {
		f.fetch, said = keysOf(map[string]api.FromDomainKeys{"acme.example": step.item}), nil
		if err := f.take(t.Context(), part(f.state.Cursor, i+1, step.item)); err != nil {
			t.Fatal(err)
		}
		if len(said) != 1 || len(said[0].Items) != 1 || said[0].Items[0].Domain != "send.acme.example" || said[0].Items[0].Selectors == nil || !slices.Equal(said[0].Items[0].Selectors, step.want) {
			t.Errorf("step %d: %+v, want %v", i, said, step.want)
		}
	}
}

// Each customer can change something every second, and a mail server that reloads each time accepts no mail meanwhile.
func TestMailServerReloadsOnceForManyChanges(t *testing.T) {
	f := openFiles(t, "opendkim", t.TempDir(), &clock{now: begin})
	f.Reload = []string{"/bin/true"}
	f.fetch = func(context.Context, string) (api.SigningDocument, error) { return api.SigningDocument{}, nil }
	for _, c := range []struct {
		news  api.SigningChanges
		rests bool
	}{{part("", 1), true}, {part("1", 2), false}, {part("2", 3, api.FromDomainKeys{From: "a.test", NoKey: "none yet"}), true}} {
		ctx, stop := context.WithCancel(t.Context())
		began := time.Now()
		if c.rests {
			time.AfterFunc(time.Second, stop)
		}
		if err := f.takeGathered(ctx, c.news); err != nil {
			t.Error(err)
		}
		if rested := time.Since(began) >= time.Second; c.rests && !rested {
			t.Errorf("%+v: the mail server would reload again at once", c.news)
		} else if !c.rests && f.reloaded {
			t.Errorf("%+v: the mail server reloaded for nothing", c.news)
		}
		stop()
	}
}
