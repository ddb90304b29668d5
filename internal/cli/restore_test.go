package cli

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster/disk"
	"authd/internal/node"
)

// TestRestoreReplacesNode runs "authd init --restore --replace", first with everything that it must
// refuse, and then with a backup of v0.12.0.
func TestRestoreReplacesNode(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("authd init needs Linux")
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	check(os.CopyFS(dir, os.DirFS("../../testdata/history/v0.12.0")))
	t.Chdir(dir)
	check(os.Chmod("recovery.key", 0o600))

	const newNode = "init --no-start --address 127.0.0.1 --dns-listen 127.0.0.1:53 "
	for _, command := range []string{
		newNode + "--config authd.toml --data-dir data --recovery-file recovery.key",
		newNode + "--config other/authd.toml --data-dir other/data --recovery-file other.key",
	} {
		if code := Run(t.Context(), strings.Fields(command), nil, io.Discard, t.Output()); code != ExitOK {
			t.Fatalf("authd %s = %d, want success", command, code)
		}
	}
	config, err := os.ReadFile("authd.toml")
	check(err)
	check(os.WriteFile("outdated.toml", append(config, "[unknown]\nkey = 1\n"...), 0o644))
	clone := bytes.ReplaceAll(config, []byte("127.0.0.1:8311"), []byte("192.0.2.99:8311"))
	check(os.WriteFile("clone.toml", clone, 0o644))

	encrypted, err := node.AgeIdentityFlag{Identity: "recovery.key"}.FindBackup("backup.snapshot")
	check(err)
	r, err := encrypted.Open()
	check(err)
	defer r.Close()
	plain, err := io.ReadAll(r)
	check(err)
	flipped := bytes.Clone(plain)
	flipped[len(plain)/2] ^= 0x10
	unsealed := plain[:bytes.LastIndex(plain, []byte("authd-seal "))]
	for name, data := range map[string][]byte{
		"plain":     plain,
		"empty":     nil,
		"truncated": plain[:len(plain)/2],
		"flipped":   flipped,
		"unsealed":  unsealed,
		"forged":    append(bytes.Clone(unsealed), "authd-seal "+strings.Repeat("0", 64)+"\n"...),
		"newer":     bytes.Replace(plain, []byte("storage version 4"), []byte("storage version 9"), 1),
		"older":     bytes.Replace(plain, []byte("storage version 4"), []byte("storage version 3"), 1),
	} {
		check(os.WriteFile(name, data, 0o600))
	}

	// This is what remains of an earlier recovery file once the operator has supplied the right KEK.
	otherCA, err := os.ReadFile("other/authority.pem")
	check(err)
	recovery, err := os.ReadFile("recovery.key")
	check(err)
	check(os.WriteFile("stale.key", regexp.MustCompile(`(?s)-----BEGIN.*-----\n`).ReplaceAll(recovery, otherCA), 0o600))

	synctest.Test(t, func(t *testing.T) {
		restore := func(args string) (code int, output string) {
			for _, flag := range []string{"--config authd.toml", "--recovery-file recovery.key", "--public-ip 192.0.2.53"} {
				if !strings.Contains(args, strings.Fields(flag)[0]) {
					args += " " + flag
				}
			}
			var out bytes.Buffer
			args = "init --replace --no-start --restore " + args
			code = Run(t.Context(), strings.Fields(args), strings.NewReader("y\n"), &out, &out)
			return code, out.String()
		}
		before := hashWorkingDir(t)
		wantRefusal := func(args, want string) {
			t.Helper()
			if code, out := restore(args); code == ExitOK || !strings.Contains(out, want) {
				t.Errorf("restoring %s = %d, %q; want a failure with %q", args, code, out, want)
			}
			if after := hashWorkingDir(t); after != before {
				t.Fatalf("restoring %s changed the files from\n%sto\n%s", args, before, after)
			}
		}
		wantRefusal("backup.snapshot --yes", "more than a day ahead") // simulated time begins in 2000
		time.Sleep(time.Until(time.Date(2026, time.December, 28, 19, 0, 0, 0, time.UTC)))
		for args, want := range map[string]string{
			"empty":                  "reading snapshot",
			"truncated":              "truncated",
			"flipped":                "reading snapshot",
			"flipped --without-keys": "reading snapshot",
			"unsealed":               "no integrity seal",
			"forged":                 "seal is invalid",
			"newer":                  "another release",
			"older":                  "needs at least 4",

			"backup.snapshot --recovery-file other.key":   "does not decrypt",
			"backup.snapshot --recovery-file missing.key": "recovery file is required",
			"plain --public-ip 192.0.2.99":                "no resolver would ask",
			"plain --recovery-file stale.key":             "another CA",
			"plain --config other/authd.toml":             "key-encryption key",
			"backup.snapshot --config outdated.toml":      "unknown",
			"backup.snapshot --config clone.toml":         "not an address of this machine",
		} {
			wantRefusal(args+" --yes", want)
		}
		wantRefusal("backup.snapshot", "--yes") // standard input is no terminal
		var stderr bytes.Buffer
		verify := strings.Fields("backup verify plain --identity stale.key")
		code := Run(t.Context(), verify, nil, io.Discard, &stderr)
		if code == ExitOK || !strings.Contains(stderr.String(), "another CA") {
			t.Errorf("authd %s = %d, %q; want a failure that names the CA", verify, code, &stderr)
		}
		wantRefusal("plain --without-keys", "drops ALL private keys and secrets")
		wantRefusal("plain --without-keys", "seal was not checked")
		if _, out := restore("plain --without-keys"); strings.Contains(out, "sign again") {
			t.Errorf("a restore without keys says that old keys sign again:\n%s", out)
		}

		code, out := restore("backup.snapshot --yes")
		if code != ExitOK {
			t.Fatalf("restoring the backup = %d, want success:\n%s", code, out)
		}
		checkRestoreNotice(t, out)
		setAside := regexp.MustCompile(`data/set-aside/\w+`).FindString(out)
		for line := range strings.Lines(before) {
			moved := strings.Replace(line, " data/", " "+setAside+"/", 1)
			stays := strings.HasSuffix(line, "/lock\n") || strings.HasSuffix(line, "/installing\n")
			if moved != line && !stays && !strings.Contains(hashWorkingDir(t), moved) {
				t.Errorf("%s lacks the old file %s", setAside, line)
			}
		}

		// The node that is replaced may have joined after the backup, and the same holds for its peers.
		nodeID := regexp.MustCompile(`node-\d+ is configured`)
		if _, again := restore("backup.snapshot --yes"); nodeID.FindString(again) <= nodeID.FindString(out) {
			t.Errorf("a second restore printed %q after %q, want a higher ID", nodeID.FindString(again), out)
		}

		before = hashWorkingDir(t)
		wantRefusal("backup.snapshot --yes --replace=false", "--replace")

		// An unfinished restore onto an empty machine resumes only with the same file.
		const onEmpty = " --replace=false --config new/authd.toml --data-dir new/data --dns-listen 127.0.0.1:53"
		for range 2 {
			if code, out := restore("backup.snapshot" + onEmpty); code != ExitOK {
				t.Fatalf("restoring onto an empty machine = %d, want success:\n%s", code, out)
			}
		}
		before = hashWorkingDir(t)
		wantRefusal("plain"+onEmpty, "nothing was restored")
		wantRefusal("backup.snapshot --without-keys"+onEmpty, "nothing was restored")

		// Unreadable data yields no script, but does not prevent the restore.
		for _, version := range []string{"4", "3"} {
			check(disk.WriteCheckedFile("data/storage-version", "storage version "+version+"\n"))
			earlier, _ := filepath.Glob("undone-*.sh")
			code, out := restore("backup.snapshot --yes")
			for _, name := range earlier {
				if !strings.Contains(out, name) {
					t.Errorf("restoring over version %s does not name the earlier %s:\n%s", version, name, out)
				}
			}
			_, announcement, _ := strings.Cut(out, "The script")
			_, err := os.Stat(regexp.MustCompile(`undone-\S+\.sh`).FindString(announcement))
			if hasScript := err == nil; code != ExitOK || hasScript != (version == "4") {
				t.Errorf("restoring over version %s = %d, and a script: %t\n%s", version, code, hasScript, out)
			}
		}
	})
}

// checkRestoreNotice compares what the restore of backup.snapshot has printed with the tokens that
// v0.12.0 listed.
func checkRestoreNotice(t *testing.T, out string) {
	answers, err := os.ReadFile("answers.txt")
	if err != nil {
		t.Fatal(err)
	}
	_, list, _ := strings.Cut(string(answers), "> api root GET /v1/tokens items")
	list, _, _ = strings.Cut(list, "\n> ")
	tokens := regexp.MustCompile(`id="(\w+)" role="(\w+)"(?:.* expires_at="(.+?)")?`).FindAllStringSubmatch(list, -1)
	if len(tokens) == 0 {
		t.Fatal("answers.txt lists no tokens")
	}
	for _, m := range tokens {
		id, role, expiresAt := m[1], m[2], m[3]
		want := role != "admin" && (expiresAt == "" || expiresAt > time.Now().UTC().Format(time.RFC3339))
		if got := strings.Contains(out, id); got != want {
			t.Errorf("the restore lists the %s token %s: %t, want %t", role, id, got, want)
		}
	}
	for _, want := range []string{
		"token revoke-compromised", "start-emergency --all --all-keys", "Suspend tenants", "domain import", "pools",
		`"audit"`, "webhook replay",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("the restore does not mention %q:\n%s", want, out)
		}
	}
}
