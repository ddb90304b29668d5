package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// sign signs SHA256SUMS with ssh-keygen, so that users can verify it as docs/how-to/production.md
// describes. It requires the public key to be in SECURITY.md, which users obtain separately from
// the release.
func (r release) sign() error {
	if r.key == "" {
		fmt.Println("These files are not signed. To sign them: make release SIGNING_KEY=FILE, with an SSH key.")
		return nil
	}
	public, err := os.ReadFile(r.key + ".pub")
	if err != nil {
		return fmt.Errorf("read public signing key: %w", err)
	}
	fields := bytes.Fields(public)
	if len(fields) < 2 {
		return fmt.Errorf("%s.pub is not the public key of an SSH key", r.key)
	}
	line := "authd " + string(fields[0]) + " " + string(fields[1])
	policy, err := os.ReadFile("SECURITY.md")
	if err != nil {
		return err
	}
	if !bytes.Contains(policy, []byte(line)) {
		return fmt.Errorf("SECURITY.md does not list the signing key, so users could not verify the signature; add and commit this line:\n%s", line)
	}
	c := exec.Command("ssh-keygen", "-Y", "sign", "-n", "file", "-f", r.key, filepath.Join(r.out, "SHA256SUMS"))
	c.Stdin, c.Stdout, c.Stderr = os.Stdin, os.Stdout, os.Stderr // it may ask for the key's password
	if err := c.Run(); err != nil {
		return fmt.Errorf("sign SHA256SUMS with %s: %w", r.key, err)
	}
	return nil
}
