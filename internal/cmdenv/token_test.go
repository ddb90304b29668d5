package cmdenv

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAccessTokenSourcePrecedence(t *testing.T) {
	dir := t.TempDir()
	writeFile := func(name, text string, mode os.FileMode) string {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.WriteFile(path, []byte(text), mode), os.Chmod(path, mode)); err != nil {
			t.Fatal(err)
		}
		return path
	}
	own := writeFile("own", "authd_own\n", 0o600)
	other := writeFile("other", "authd_other\r\n", 0o600)
	for name, tt := range map[string]struct {
		flag, text, path string
		want             string // the token, or "!" followed by part of the error
	}{
		"none":                                   {"", "", "", ""},
		"the environment":                        {"", "authd_env", "", "authd_env"},
		"file named in the environment":          {"", "", own, "authd_own"},
		"token variable overrides file variable": {"", "authd_env", own, "authd_env"},
		"flag overrides the environment":         {other, "authd_env", own, "authd_other"},
		"standard input":                         {"-", "authd_env", "", "authd_stdin"},
		"no such file": {filepath.Join(dir, "none"),
			"authd_env", "", "!reading --token-file: open"},
		"no such file, by environment": {"", "",
			filepath.Join(dir, "none"), "!reading AUTHD_TOKEN_FILE: open"},
		"an empty file": {writeFile("empty", "", 0o600),
			"", "", "!one access token and nothing else"},
		"a join token": {writeFile("join", "K7Q2ABCD", 0o600), "", "", "!one access token"},
		"two tokens": {writeFile("two", "authd_a\nauthd_b", 0o600),
			"", "", "!one access token"},
		"a directory": {dir, "", "", "!reading --token-file"},
	} {
		t.Setenv(envToken, tt.text)
		t.Setenv(envTokenFile, tt.path)
		var stderr bytes.Buffer
		env := &Env{Stdin: strings.NewReader("authd_stdin\n"), Stderr: &stderr}
		got, err := env.AccessToken(tt.flag)
		if wantErr, fails := strings.CutPrefix(tt.want, "!"); fails {
			if err == nil || !strings.Contains(err.Error(), wantErr) {
				t.Fatalf("%s: AccessToken() error = %v, want %q in it", name, err, wantErr)
			}
			if strings.Contains(err.Error(), "authd_") {
				t.Errorf("%s: AccessToken() error = %v, want no token in it", name, err)
			}
		} else if err != nil || got != tt.want || stderr.Len() > 0 {
			t.Errorf("%s: AccessToken() = %q, %v with warning %q; want %q, nil and no warning",
				name, got, err, stderr.String(), tt.want)
		}
	}
}

func TestTokenFileReadableByOthersCausesWarning(t *testing.T) {
	t.Setenv("CREDENTIALS_DIRECTORY", "")
	for mode, wantWarning := range map[os.FileMode]bool{0o600: false, 0o400: false, 0o640: true, 0o604: true} {
		t.Chdir(t.TempDir())
		const path = "token" // a relative path, as users often give
		if err := errors.Join(os.WriteFile(path, []byte("authd_x"), mode), os.Chmod(path, mode)); err != nil {
			t.Fatal(err)
		}
		var stderr bytes.Buffer
		if _, err := (&Env{Stderr: &stderr}).AccessToken(path); err != nil {
			t.Error(err)
		}
		got := strings.Contains(stderr.String(), "chmod 600 "+path)
		if got != wantWarning || !wantWarning && stderr.Len() > 0 {
			t.Errorf("mode %04o: stderr = %q, want warning = %t", mode, stderr.String(), wantWarning)
		}
	}
}

// A secret that is shown only once must not be created if it cannot be stored.
func TestSaveSecretCreatesFileBeforeSecret(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	calls := 0
	create := func() (string, error) { calls++; return "authd_x", nil }
	if err := SaveSecret(path, create); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(path)
	if err != nil || string(text) != "authd_x\n" {
		t.Fatalf("saved file = %q, %v, want the token", text, err)
	}
	if info, _ := os.Stat(path); info.Mode().Perm() != 0o600 {
		t.Errorf("mode of the saved file = %v, want 0600", info.Mode())
	}
	if err := SaveSecret(path, create); !errors.Is(err, os.ErrExist) || calls != 1 {
		t.Errorf("SaveSecret(existing file) = %v with %d secrets created in total, want ErrExist and 1", err, calls)
	}
	other := filepath.Join(t.TempDir(), "refused")
	errRejected := errors.New("no")
	if err := SaveSecret(other, func() (string, error) { return "", errRejected }); !errors.Is(err, errRejected) {
		t.Errorf("SaveSecret(failing create) = %v, want %v", err, errRejected)
	}
	if _, err := os.Stat(other); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Stat after failed SaveSecret = %v, want ErrNotExist", err)
	}
}
