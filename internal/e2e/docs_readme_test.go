package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"authd/zone/zonetest"
)

// TestREADMETranscript runs the transcript in README.md against authd dev, with fake versions of
// curl and dig.
func TestREADMETranscript(t *testing.T) {
	t.Parallel()
	tools := t.TempDir()
	installFakePrograms(t, tools)
	runREADMETranscript(t, tools)
}

// TestREADMETranscriptWithRealTools is TestREADMETranscript with the installed curl and dig.
func TestREADMETranscriptWithRealTools(t *testing.T) {
	tools := t.TempDir()
	for _, path := range zonetest.RequirePrograms(t, "curl", "dig") {
		if err := os.Symlink(path, filepath.Join(tools, filepath.Base(path))); err != nil {
			t.Fatal(err)
		}
	}
	runREADMETranscript(t, tools)
}

// rsaModulusPrefixPattern matches the first random digits of an RSA-2048 key in a DKIM record. The
// text before them is the same in every key.
var rsaModulusPrefixPattern = regexp.MustCompile(`CAQEA[A-Za-z0-9+/]+`)

// runREADMETranscript runs the transcript with the curl and dig in the directory tools. It changes
// only the port numbers, and does not put authd on the PATH.
func runREADMETranscript(t *testing.T, tools string) {
	n := startTourSession(t, filepath.Dir(buildAuthd(t)))
	waitUntilSigned := func(selector string) {
		signed := regexp.MustCompile(`wonka\.example: mail is signed with .* ` + selector + `-\w+ and verifies`)
		n.waitUntil("mail is verified with "+selector, func() bool { return signed.MatchString(n.devOutput()) })
	}
	var shownKeys, servedKeys []string
	for _, step := range readDocCommands(t, "../../README.md", "authd") {
		var got string
		// On a busy machine, the next key may not have been generated yet. The timeout is far
		// shorter than the wait for caches in production.
		n.waitUntil(step.command+" is not too early", func() bool {
			got = runInShell(t, n.dir, tools, n.portReplacer.Replace(step.command))
			return !strings.Contains(got, `"code":"too_early"`) && !strings.Contains(got, `"rotated":false`)
		})
		got = strings.TrimSpace(got)
		want := strings.TrimSpace(step.wantOutput)
		if !transcriptPattern(want).MatchString(got) {
			t.Fatalf("%s printed\n%s\nwant\n%s", step.command, got, want)
		}
		if strings.Contains(step.command, "/all ") {
			// A reader needs longer to enter the next command than the first key does to sign.
			waitUntilSigned("mailer1")
		}
		if strings.Contains(step.command, "._domainkey.") {
			shownKeys = append(shownKeys, rsaModulusPrefixPattern.FindString(want))
			servedKeys = append(servedKeys, rsaModulusPrefixPattern.FindString(got))
		}
	}
	if len(shownKeys) != 2 || shownKeys[0] == shownKeys[1] {
		t.Fatalf("README.md shows the keys %q, want two different ones", shownKeys)
	}
	if servedKeys[0] == servedKeys[1] {
		t.Errorf("dig printed the key %s before and after the rotation, want different keys", servedKeys[0])
	}
	// The demo's receiver confirms that the second key is the one that now signs.
	waitUntilSigned("mailer2")
}

// runInShell runs command in dir, with tools first on the PATH, and returns its standard output.
func runInShell(t *testing.T, dir, tools, command string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.Command("sh", "-c", command)
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + tools + ":" + os.Getenv("PATH")}
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", command, err, out, &stderr)
	}
	return string(out)
}

// transcriptPattern returns a pattern for the whole output of a command. The output must equal
// shown, except that "…" stands for any text within a line, and that keys may differ.
func transcriptPattern(shown string) *regexp.Regexp {
	parts := rsaModulusPrefixPattern.Split(shown, -1)
	for i, part := range parts {
		parts[i] = strings.ReplaceAll(regexp.QuoteMeta(part), "…", ".*")
	}
	return regexp.MustCompile("^" + strings.Join(parts, rsaModulusPrefixPattern.String()) + "$")
}
