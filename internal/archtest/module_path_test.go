package archtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// A program outside of the repository, as one that uses the client.
const externalClientProgram = `package main

import (
	"context"
	"fmt"

	"example.com/mail/authd/api"
)

func main() {
	c, err := api.NewClient(api.Config{Nodes: []string{"https://192.0.2.11:8301"}, Token: "authd_x"})
	if err != nil {
		panic(err)
	}
	for d, err := range c.Domains(context.Background(), api.DomainFilter{Tenant: "acme"}) {
		fmt.Println(d.Domain, err)
	}
}
`

// The repository gets its public address in one step, and then programs of others can
// import the client.
func TestMakeModulePathRenamesModule(t *testing.T) {
	markLongTest(t)
	dir := t.TempDir()
	moduleDir, programDir := filepath.Join(dir, "authd"), filepath.Join(dir, "program")
	run := func(workDir string, args ...string) string {
		t.Helper()
		c := exec.Command(args[0], args[1:]...)
		c.Dir = workDir
		out, err := c.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", strings.Join(args, " "), err, out)
		}
		return strings.TrimSpace(string(out))
	}
	entries, err := os.ReadDir(repoRoot)
	if err != nil {
		t.Fatal(err)
	}
	for _, entry := range entries {
		name := entry.Name()
		if strings.HasPrefix(name, ".") && name != ".ci" || name == "authd-dev" || name == "dist" {
			continue // made by tools
		}
		from, to := filepath.Join(repoRoot, name), filepath.Join(moduleDir, name)
		if entry.IsDir() {
			err = os.CopyFS(to, os.DirFS(from))
		} else {
			run(dir, "mkdir", "-p", moduleDir)
			run(".", "cp", from, to)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	run(moduleDir, "make", "module-path", "PATH=example.com/mail/authd")
	if stale := run(moduleDir, "sh", "-c", `grep -rl '"authd/' --include=*.go . || true`); stale != "" {
		t.Errorf("the old path is left in %s", stale)
	}
	run(moduleDir, "go", "list", "-deps", "./...") // each import leads to a package
	if err := os.MkdirAll(programDir, 0o755); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"main.go": externalClientProgram,
		"go.mod":  "module example.com/program\n\ngo 1.26\n\nrequire example.com/mail/authd v0.0.0\n\nreplace example.com/mail/authd => ../authd\n",
	} {
		if err := os.WriteFile(filepath.Join(programDir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	run(programDir, "go", "build", "-mod=mod", "-o", os.DevNull, ".")
	if got := run(programDir, "go", "list", "-mod=mod", "-deps", "-f", "{{if not .Standard}}{{.ImportPath}}{{end}}", "example.com/mail/authd/api"); got != "example.com/mail/authd/api" { // both import nothing but the standard library
		t.Errorf("the client needs %s", got)
	}
}
