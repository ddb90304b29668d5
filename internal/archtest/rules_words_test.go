package archtest

import (
	"go/ast"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"unicode"

	"authd/api"
)

// One word for one thing, and the one that the field uses. ARCHITECTURE.md, "Words", has what
// they mean. These are words that authd once had of its own, with those that took their place.
var oldWords = map[string]string{
	"mill":        "key generator",
	"evidence":    "key usage",
	"testimony":   "key usage",
	"suspicion":   "failure detector",
	"incarnation": "epoch",
	"reign":       "term of a leader",
	"heir":        "transfer target",
	"sight":       "propagation check, or findings of a DNS check",
	"look":        "DNS check, or another check",
	"looks":       "DNS checks, or other checks",
	"looked":      "checked, or walked",
	"looker":      "checker",
	"brake":       "self-preservation",
	"braked":      "preserved",
	"asker":       "client",
	"census":      "query counter",
	"burn":        "revoke compromised keys",
	"burned":      "revoked, or compromised",
	"fate":        "action for the old key",
	"succession":  "handover of a process, or restore",
	"graves":      "tombstones",
	"bury":        "add a tombstone",
	"rewrap":      "reseal",
	"wrapping":    "key-encryption key (KEK)",
	"keeper":      "store of key-encryption keys (KEK)",
	"seldom":      "log limit",
	"figures":     "stats",
	"allowance":   "limiter",
	"octets":      "bytes, or size (octets are those of DNS messages)",
}

// oldNames are whole names whose words are good ones elsewhere.
var oldNames = map[string]string{
	"Token":    "state.ID of a domain (a token is an access token or a join token)",
	"Claim":    "Domain",
	"NoName":   "NXDomain, and NXDOMAIN in texts",
	"Once":     "Idempotency",
	"Watch":    "KeyQueryCounter",
	"Expect":   "Prefetch",
	"Urgent":   "PendingSwitch",
	"Wrap":     "KEK",
	"mark":     "applied index",
	"keep.go":  "snapshot_policy.go",
	"once.go":  "idempotency.go",
	"token.go": "id.go",
}

// wordsOf takes names apart: AddDomain, max_bytes, key_usage.go.
func wordsOf(name string) (list []string) {
	word := ""
	for i, c := range name {
		small := i > 0 && unicode.IsLower(rune(name[i-1]))
		if !unicode.IsLetter(c) || unicode.IsUpper(c) && small {
			list, word = append(list, strings.ToLower(word)), ""
		}
		if unicode.IsLetter(c) {
			word += string(c)
		}
	}
	return append(list, strings.ToLower(word))
}

// oldWordIn gives the first old word in a name, with what to say now.
func oldWordIn(name string, dns bool) (old, now string) {
	for _, w := range wordsOf(name) {
		if now, ok := oldWords[w]; ok && !(dns && w == "octets") {
			return w, now
		}
	}
	return "", ""
}

func TestOldWordsAreFound(t *testing.T) {
	for name, want := range map[string]string{
		"StartMill": "mill", "lastLook": "look", "LookupTXT": "", "millStatus": "mill", "million": "", "max_octets": "octets", "evidence_lost_total": "evidence",
		"succession_lab_test.go": "succession", "oldKeyAction": "", "insight": "", "KeeperFile": "keeper", "claimMany": "", "RSAFate": "",
	} {
		if old, _ := oldWordIn(name, false); old != want {
			t.Errorf("%s has the old word %q, not %q", name, old, want)
		}
	}
	if old, _ := oldWordIn("lingerOctets", true); old != "" {
		t.Error("DNS messages have octets")
	}
}

func TestOldWordsStayAway(t *testing.T) {
	for _, s := range sources(t) {
		dns := s.pkg == "zone" || s.pkg == "internal/dnsprobe"
		complain := func(n ast.Node, what, name string) {
			if old, now := oldWordIn(name, dns); old != "" {
				t.Errorf("%s: %s %s: instead of %q authd says %s", s.fset.Position(n.Pos()), what, name, old, now)
			}
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.Field:
				for _, name := range n.Names {
					complain(name, "field", name.Name)
				}
				if n.Tag != nil {
					checkTag(n, complain)
				}
			case *ast.FuncDecl:
				complain(n.Name, "function", n.Name.Name)
			case *ast.ValueSpec:
				for _, name := range n.Names {
					complain(name, "name", name.Name)
				}
			case *ast.TypeSpec:
				complain(n.Name, "type", n.Name.Name)
				if now, ok := oldNames[n.Name.Name]; ok && !(s.pkg == "api" && n.Name.Name == "Token") {
					t.Errorf("%s: type %s: it is called %s", s.fset.Position(n.Pos()), n.Name.Name, now)
				}
			case *ast.AssignStmt:
				for _, l := range n.Lhs {
					if i, ok := l.(*ast.Ident); ok {
						complain(i, "variable", i.Name)
					}
				}
			case *ast.BasicLit:
				for _, metric := range metricName.FindAllString(n.Value, -1) {
					complain(n, "metric", metric)
				}
			}
			return true
		})
	}
}

var (
	metricName = regexp.MustCompile(`\bauthd_[a-z_]+\b`)
	fieldTag   = regexp.MustCompile(`\b(json|toml|name|help|doc|placeholder):("(?:[^"\\]|\\.)*")`)
)

// checkTag looks at what a field is called in JSON, in the configuration and as a flag, and at what help says.
func checkTag(n *ast.Field, complain func(n ast.Node, what, name string)) {
	tag, err := strconv.Unquote(n.Tag.Value)
	if err != nil {
		return // the compiler takes no such tag
	}
	for _, m := range fieldTag.FindAllStringSubmatch(tag, -1) {
		text, err := strconv.Unquote(m[2])
		if err != nil {
			continue
		}
		if m[1] != "help" && m[1] != "doc" {
			complain(n, m[1]+" name", text)
			continue
		}
		for _, word := range strings.FieldsFunc(text, func(c rune) bool { return !unicode.IsLetter(c) }) {
			if word != "claims" && !strings.HasPrefix(word, "look") { // the verbs
				complain(n, m[1]+" text with", word)
			}
		}
	}
}

// api.EventTypes is the one table of events. The compiler does not hold other code to it, so this test does.
func TestEventsThatCodeNamesAreInTheTable(t *testing.T) {
	subjects, known := map[string]bool{}, map[string]bool{"webhook.test": true, "webhook.events_missed": true} // messages of webhooks alone
	for _, k := range api.EventTypes() {
		subject, _, _ := strings.Cut(k.Name, ".")
		subjects[subject], known[k.Name] = true, true
	}
	for _, s := range sources(t) {
		if s.test || s.pkg == "internal/node" || s.pkg == "internal/dev" { // which names files, such as node.toml
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if text, ok := n.(*ast.BasicLit); ok && text.Kind == token.STRING {
				name, err := strconv.Unquote(text.Value)
				subject, rest, dot := strings.Cut(name, ".")
				if err == nil && dot && subjects[subject] && !known[name] && strings.Trim(rest, "abcdefghijklmnopqrstuvwxyz_") == "" && rest != "" {
					t.Errorf("%s: there is no event %s in api.EventTypes", s.fset.Position(text.Pos()), name)
				}
			}
			return true
		})
	}
}

func TestFilesHaveTodaysNames(t *testing.T) {
	seen := 0
	err := filepath.WalkDir(root, func(file string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		base := entry.Name()
		if entry.IsDir() {
			if file != root && (strings.HasPrefix(base, ".") || base == "fuzz" || base == "answers") {
				return filepath.SkipDir // testdata is named after what DNS messages hold
			}
			return nil
		}
		seen++
		file = strings.TrimPrefix(filepath.ToSlash(file), root+"/")
		if old, now := oldWordIn(base, strings.HasPrefix(file, "zone/")); old != "" {
			t.Errorf("%s: instead of %q authd says %s", file, old, now)
		}
		if now, ok := oldNames[base]; ok && file != "api/token.go" && file != "internal/cli/token.go" {
			t.Errorf("%s: it is called %s", file, now)
		}
		return nil
	})
	if err != nil || seen < 100 {
		t.Errorf("%d files were looked at: %v", seen, err)
	}
}

// A name such as "said" does not tell a reader what the value is.
func TestNoValueIsCalledAfterSpeech(t *testing.T) {
	speech := map[string]bool{"said": true, "says": true, "heard": true, "unheard": true, "told": true}
	for _, s := range sources(t) {
		if s.test || strings.HasPrefix(s.pkg, "bench") {
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if name, ok := n.(*ast.Ident); ok {
				for _, word := range wordsOf(name.Name) {
					if speech[word] {
						t.Errorf("%s: %s: name what it is, and not that somebody %s it", s.fset.Position(n.Pos()), name.Name, word)
					}
				}
			}
			return true
		})
	}
}
