package cmdenv

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
)

// Tokens reach a command through the environment or a file, never as an argument:
// everybody on the machine can list the arguments of all processes.
const (
	envToken     = "AUTHD_TOKEN"
	envTokenFile = "AUTHD_TOKEN_FILE"
)

// tokenBytes bounds a token file.
const maxTokenFileBytes = 4 << 10

// AccessToken is the API token of a command: the one in the file that a flag names,
// or else that of the environment. Empty: there is none.
func (e *Env) AccessToken(tokenFile string) (string, error) {
	path, source := tokenFile, "--token-file"
	if path == "" {
		if text := os.Getenv(envToken); text != "" {
			return text, nil
		}
		path, source = os.Getenv(envTokenFile), envTokenFile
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

// ReadTokenFile reads a file with a secret; - is standard input. It warns where others
// can read the file too.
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
		// The modes of systemd's credentials are its own.
		credentialsDir := os.Getenv("CREDENTIALS_DIRECTORY")
		isCredential := credentialsDir != "" && filepath.Dir(path) == filepath.Clean(credentialsDir)
		if mode := info.Mode(); mode.IsRegular() && mode.Perm()&0o077 != 0 && !isCredential {
			fmt.Fprintf(e.Stderr, "authd: warning: %s has mode %04o, so others on this machine can use the token: chmod 600 %s\n", path, mode.Perm(), path)
		}
		r = f
	}
	text, err := io.ReadAll(io.LimitReader(r, maxTokenFileBytes))
	return string(text), err
}

// TokenLine reads the only line of a file with an access token.
func ParseTokenFile(content string) (string, error) {
	text := strings.TrimSpace(content)
	if !strings.HasPrefix(text, "authd_") || strings.ContainsAny(text, " \r\n\t") {
		return "", errors.New("it must hold one access token and nothing else, as authd token create made it")
	}
	return text, nil
}

// SaveSecret makes a secret and keeps it in a new file that only this user can read.
// The file is there first: a secret that is shown once must not be made and then lost.
func SaveSecret(path string, create func() (string, error)) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("making the file for the token: %w", err)
	}
	text, err := create()
	if err != nil {
		return errors.Join(err, f.Close(), os.Remove(path))
	}
	if _, err = f.WriteString(text + "\n"); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("the token was made, but its file could not be written: revoke it and make another: %w", err)
	}
	return nil
}
