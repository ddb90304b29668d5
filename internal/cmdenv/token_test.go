package cmdenv

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTokenComesFromAFileOrTheEnvironment(t *testing.T) {
	dir := t.TempDir()
	file := func(name, text string, mode os.FileMode) string {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.WriteFile(path, []byte(text), mode), os.Chmod(path, mode)); err != nil {
			t.Fatal(err)
		}
		return path
	}
	own, other := file("own", "authd_own\n", 0o600), file("other", "authd_other\r\n", 0o600)
	for name, x := range map[string]struct {
		flag, text, path string
		want             string // or, behind a !, what the error says
	}{
		"none":                         {"", "", "", ""},
		"the environment":              {"", "authd_env", "", "authd_env"},
		"a file of the environment":    {"", "", own, "authd_own"},
		"the token before a file":      {"", "authd_env", own, "authd_env"},
		"the flag before all":          {other, "authd_env", own, "authd_other"},
		"standard input":               {"-", "authd_env", "", "authd_stdin"},
		"no such file":                 {filepath.Join(dir, "none"), "authd_env", "", "!reading --token-file: open"},
		"no such file, by environment": {"", "", filepath.Join(dir, "none"), "!reading AUTHD_TOKEN_FILE: open"},
		"an empty file":                {file("empty", "", 0o600), "", "", "!one access token and nothing else"},
		"a join token":                 {file("join", "K7Q2ABCD", 0o600), "", "", "!one access token"},
		"two tokens":                   {file("two", "authd_a\nauthd_b", 0o600), "", "", "!one access token"},
		"a directory":                  {dir, "", "", "!reading --token-file"},
	} {
		t.Setenv(envToken, x.text)
		t.Setenv(envTokenFile, x.path)
		var warned bytes.Buffer
		a := &Env{Stdin: strings.NewReader("authd_stdin\n"), Stderr: &warned}
		got, err := a.AccessToken(x.flag)
		if why, fails := strings.CutPrefix(x.want, "!"); fails {
			if err == nil || !strings.Contains(err.Error(), why) || strings.Contains(err.Error(), "authd_") {
				t.Errorf("%s: %v", name, err)
			}
		} else if err != nil || got != x.want || warned.Len() > 0 {
			t.Errorf("%s: %q, %v, %s", name, got, err, warned.String())
		}
	}
}

func TestTokenFileThatOthersCanReadIsWarnedOf(t *testing.T) {
	t.Setenv("CREDENTIALS_DIRECTORY", "")
	for mode, warns := range map[os.FileMode]bool{0o600: false, 0o400: false, 0o640: true, 0o604: true} {
		t.Chdir(t.TempDir())
		const path = "token" // as people name it, beside them
		if err := errors.Join(os.WriteFile(path, []byte("authd_x"), mode), os.Chmod(path, mode)); err != nil {
			t.Fatal(err)
		}
		var said bytes.Buffer
		if _, err := (&Env{Stderr: &said}).AccessToken(path); err != nil {
			t.Error(err)
		}
		if got := strings.Contains(said.String(), "chmod 600 "+path); got != warns || !warns && said.Len() > 0 {
			t.Errorf("mode %04o: %q", mode, said.String())
		}
	}
}

// A secret that is shown once must not be made when there is nowhere to keep it.
func TestSecretIsNotMadeWhereItsFileCannotBe(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	made := 0
	mint := func() (string, error) { made++; return "authd_x", nil }
	if err := SaveSecret(path, mint); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(path)
	if info, _ := os.Stat(path); err != nil || string(text) != "authd_x\n" || info.Mode().Perm() != 0o600 {
		t.Errorf("%q, %v, %v", text, err, info)
	}
	if err := SaveSecret(path, mint); !errors.Is(err, os.ErrExist) || made != 1 {
		t.Errorf("onto a file that is there: %v, made %d", err, made)
	}
	other := filepath.Join(t.TempDir(), "refused")
	refusal := errors.New("no")
	if err := SaveSecret(other, func() (string, error) { return "", refusal }); !errors.Is(err, refusal) {
		t.Error(err)
	}
	if _, err := os.Stat(other); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a refusal leaves a file: %v", err)
	}
}
