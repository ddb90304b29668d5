package cmdenv

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"unicode/utf8"

	"authd/internal/textfile"
)

// A command receives its token through the environment or a file, never as an argument, because any
// local user can list the arguments of all processes.
const (
	envToken     = "AUTHD_TOKEN"
	envTokenFile = "AUTHD_TOKEN_FILE"
)

const maxTokenFileBytes = 4 << 10

// AccessToken returns the command's API token. It uses the first that is set of tokenFile (the
// value of --token-file), $AUTHD_TOKEN and $AUTHD_TOKEN_FILE. It returns "" if none is set.
func (e *Env) AccessToken(tokenFile string) (string, error) {
	path, source := tokenFile, "--token-file"
	if path == "" {
		if text := os.Getenv(envToken); text != "" {
			return text, nil
		}
		path = os.Getenv(envTokenFile)
		source = envTokenFile
	}
	if path == "" {
		return "", nil
	}
	text, err := e.ReadTokenFile(path)
	if err == nil {
		text, err = ParseTokenFile(text)
	}
	if err != nil {
		return "", fmt.Errorf("reading %s: %w", source, err)
	}
	return text, nil
}

// ReadTokenFile returns the contents of a file that holds a secret. The path "-" means standard
// input. It prints a warning if other users can access the file.
func (e *Env) ReadTokenFile(path string) (string, error) {
	r := e.Stdin
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return "", err
		}
		defer f.Close()
		info, err := f.Stat()
		if err != nil {
			return "", err
		}
		// systemd chooses the modes of its credential files, so do not warn about those.
		credentialsDir := os.Getenv("CREDENTIALS_DIRECTORY")
		isCredential := credentialsDir != "" && filepath.Dir(path) == filepath.Clean(credentialsDir)
		if mode := info.Mode(); mode.IsRegular() && mode.Perm()&0o077 != 0 && !isCredential {
			fmt.Fprintf(e.Stderr, "authd: warning: %s has mode %04o, "+
				"so other users on this machine can use the token: run chmod 600 %[1]s\n", path, mode.Perm())
		}
		r = f
	}
	text, err := io.ReadAll(io.LimitReader(textfile.NewReader(r), maxTokenFileBytes))
	if err == nil && !utf8.Valid(text) {
		err = textfile.ErrNotUTF8
	}
	return string(text), err
}

// ParseTokenFile returns the access token in content, which must contain nothing else but
// surrounding white space.
func ParseTokenFile(content string) (string, error) {
	text := strings.TrimSpace(content)
	if !strings.HasPrefix(text, "authd_") || strings.ContainsAny(text, " \r\n\t") {
		return "", errors.New("file must contain one access token and nothing else, as written by authd token add")
	}
	return text, nil
}

// SaveSecret calls create and stores the resulting secret in a new file that only the current user
// can read. It creates the file first, so that a secret that is shown only once is not issued when
// there is nowhere to store it. If path is empty, SaveSecret only calls create.
func SaveSecret(path string, create func() (string, error)) error {
	if path == "" {
		_, err := create()
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("creating token file: %w", err)
	}
	text, err := create()
	if err != nil {
		return errors.Join(err, f.Close(), os.Remove(path))
	}
	if _, err = f.WriteString(text + "\n"); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("writing token file (the token was created: revoke it and create another): %w", err)
	}
	return nil
}
