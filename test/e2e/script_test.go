package e2e

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"authd/api"
	"authd/internal/testenv"
	"authd/test/integration/testbed"
)

// The scripts in testdata/scripts run the real binary. They share one cluster that authd dev runs,
// so each uses its own tenants and domains. A script acts once, waits for a named state if the
// effect comes later, and then asserts. Besides testscript's commands, it can use:
//
//	exits CODE PROGRAM ARGS…     run a program that must exit with that code
//	await STATE ARGS…            wait for one of the states that states.sh defines
//	capture NAME PATTERN         set $NAME to the pattern's group in the last output
//	ports N                      set $DNS_i, $API_i and $LINK_i to free ports for N nodes
//	mode WANT FILE               check a file's permissions, given in octal
//	rsakey FILE [BITS]           write a new RSA private key
//	signal NAME FILE             send a signal to the process named in a PID file
//	receiver FILE                start a webhook receiver at $HOOK that logs events to a file

// These are the timeouts of scripts and other tests that use authd dev.
const (
	scriptTimeout      = testbed.Timeout
	scriptPollInterval = 20 * time.Millisecond

	// maxScriptPollInterval limits the backoff of "await", which starts processes for each attempt.
	maxScriptPollInterval = 500 * time.Millisecond
)

// quickScripts are the scripts that run without the tag integration. Each start of authd costs CPU
// time, so they cover only the main commands, and none of them starts a cluster of its own.
var quickScripts = []string{
	"../../testdata/scripts/add-and-set.txtar",
	"../../testdata/scripts/agent-gives-keys.txtar",
	"../../testdata/scripts/confirm.txtar",
	"../../testdata/scripts/cname-customer.txtar",
	"../../testdata/scripts/config-is-strict.txtar",
	"../../testdata/scripts/delegated-customer.txtar",
	"../../testdata/scripts/first-steps.txtar",
	"../../testdata/scripts/import-many.txtar",
	"../../testdata/scripts/key-emergency.txtar",
	"../../testdata/scripts/shell-completion.txtar",
	"../../testdata/scripts/token-compromised.txtar",
}

func TestScripts(t *testing.T) {
	t.Parallel()
	runScripts(t, quickScripts)
}

// TestSlowScripts runs every script that TestScripts does not.
func TestSlowScripts(t *testing.T) {
	markLongParallel(t)
	files, err := filepath.Glob("../../testdata/scripts/*.txtar")
	if err != nil {
		t.Fatal(err)
	}
	runScripts(t, slices.DeleteFunc(files, func(file string) bool {
		return slices.Contains(quickScripts, file)
	}))
}

// runScripts starts the shared cluster, and runs each of the files as a parallel subtest.
func runScripts(t *testing.T, files []string) {
	t.Helper()
	bin := filepath.Dir(buildAuthd(t))
	if testenv.Integration {
		installRealPrograms(t, bin)
	} else {
		installFakePrograms(t, bin)
	}
	c := startDevClusterWithBinary(t, filepath.Join(bin, "authd"), filepath.Join(t.TempDir(), "shared"))
	states, err := os.ReadFile("../../testdata/scripts/states.sh")
	if err != nil {
		t.Fatal(err)
	}
	testscript.Run(t, testscript.Params{
		Files: files,
		Setup: func(e *testscript.Env) error {
			e.Setenv("PATH", bin+string(os.PathListSeparator)+e.Getenv("PATH"))
			e.Setenv("ADMIN", c.Token)
			e.Setenv("AUTHD_TOKEN", c.Token)
			e.Setenv("AUTHD_ADDR", c.APIURL(1))
			e.Setenv("PANEL", fmt.Sprintf("http://127.0.0.1:%d", c.apiPort+dnsPanelPortOffset))
			for i := range testbed.NumNodes {
				e.Setenv(fmt.Sprintf("DNS%d", i+1), strconv.Itoa(c.dnsPort+i))
				e.Setenv(fmt.Sprintf("API%d", i+1), c.APIURL(i+1))
			}
			return os.WriteFile(filepath.Join(e.WorkDir, "states.sh"), states, 0o600)
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"exits":    scriptCmdExitCode,
			"await":    scriptCmdAwait,
			"capture":  scriptCmdCapture,
			"ports":    scriptCmdAllocatePorts,
			"mode":     scriptCmdFileMode,
			"rsakey":   scriptCmdWriteRSAKey,
			"signal":   scriptCmdSignal,
			"receiver": scriptCmdWebhookReceiver,
		},
	})
}

func scriptCmdExitCode(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: exits CODE PROGRAM ARGS…")
	}
	err := ts.Exec(args[1], args[2:]...)
	code := 0
	if exitErr, ok := errors.AsType[*exec.ExitError](err); ok {
		code = exitErr.ExitCode()
	} else if err != nil {
		ts.Fatalf("%v", err)
	}
	if strconv.Itoa(code) != args[0] {
		ts.Fatalf("exit code = %d, want %s", code, args[0])
	}
}

func scriptCmdAwait(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 1 || !strings.Contains(ts.ReadFile("states.sh"), "\n"+args[0]+"() ") {
		ts.Fatalf("usage: await STATE ARGS…, with a state from states.sh")
	}
	deadline := time.Now().Add(scriptTimeout)
	for delay := scriptPollInterval; ; delay = min(2*delay, maxScriptPollInterval) {
		err := ts.Exec("sh", append([]string{"states.sh"}, args...)...)
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			ts.Fatalf("timed out after %s; last result: %v", scriptTimeout, err)
		}
		time.Sleep(delay)
	}
}

func scriptCmdCapture(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: capture NAME PATTERN")
	}
	pattern, err := regexp.Compile("(?m)" + args[1])
	ts.Check(err)
	found := pattern.FindStringSubmatch(ts.ReadFile("stdout"))
	if len(found) != 2 {
		ts.Fatalf("stdout does not match %s with exactly one group", args[1])
	}
	ts.Setenv(args[0], found[1])
}

func scriptCmdAllocatePorts(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 1 {
		ts.Fatalf("usage: ports N")
	}
	n, err := strconv.Atoi(args[0])
	ts.Check(err)
	dns, api, err := testbed.AllocatePorts()
	ts.Check(err)
	for i := range n {
		suffix := strconv.Itoa(i + 1)
		ts.Setenv("DNS_"+suffix, strconv.Itoa(dns+i))
		ts.Setenv("API_"+suffix, strconv.Itoa(api+i))
		ts.Setenv("LINK_"+suffix, strconv.Itoa(dns+peerPortOffset+i))
	}
}

func scriptCmdFileMode(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: mode WANT FILE")
	}
	info, err := os.Stat(ts.MkAbs(args[1]))
	ts.Check(err)
	if got := fmt.Sprintf("%04o", info.Mode().Perm()); got != args[0] {
		ts.Fatalf("mode of %s = %s, want %s", args[1], got, args[0])
	}
}

func scriptCmdWriteRSAKey(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 1 || len(args) > 2 {
		ts.Fatalf("usage: rsakey FILE [BITS]")
	}
	bits, err := strconv.Atoi(append(args, "2048")[1])
	ts.Check(err)
	key, err := rsa.GenerateKey(rand.Reader, bits)
	ts.Check(err)
	text := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})
	ts.Check(os.WriteFile(ts.MkAbs(args[0]), text, 0o600))
}

func scriptCmdSignal(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: signal NAME FILE")
	}
	signals := map[string]syscall.Signal{"TERM": syscall.SIGTERM, "INT": syscall.SIGINT, "KILL": syscall.SIGKILL}
	pid, err := readPID(ts.MkAbs(args[1]))
	ts.Check(err)
	ts.Check(syscall.Kill(pid, signals[args[0]]))
}

func scriptCmdWebhookReceiver(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 1 {
		ts.Fatalf("usage: receiver FILE")
	}
	file, err := os.Create(ts.MkAbs(args[0]))
	ts.Check(err)
	var mu sync.Mutex // events of different domains arrive concurrently
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var m api.WebhookMessage
		if json.NewDecoder(r.Body).Decode(&m) != nil || r.Header.Get("webhook-signature") == "" {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		domain := ""
		if m.Data.Domain != nil {
			domain = " " + m.Data.Domain.Name + " " + string(m.Data.Domain.State)
		}
		mu.Lock()
		defer mu.Unlock()
		fmt.Fprintln(file, m.Type+domain)
	}))
	ts.Defer(func() { s.Close(); file.Close() })
	ts.Setenv("HOOK", s.URL)
}

// TestScriptsUseDistinctDomains checks that no two scripts add the same domain, because they run in
// parallel on one cluster and look up domains by name.
func TestScriptsUseDistinctDomains(t *testing.T) {
	files, err := filepath.Glob("../../testdata/scripts/*.txtar")
	if err != nil || len(files) == 0 {
		t.Fatalf("found no scripts: %v", err)
	}
	addPattern := regexp.MustCompile(`authd domain add (?:send\.)?([a-z0-9][a-z0-9.-]*)`)
	owner := map[string]string{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(string(text), "\nports ") {
			continue // the script starts its own cluster
		}
		for _, found := range addPattern.FindAllStringSubmatch(string(text), -1) {
			if other := owner[found[1]]; other != "" && other != file {
				t.Errorf("%s and %s both add %s, want distinct domains",
					filepath.Base(other), filepath.Base(file), found[1])
			}
			owner[found[1]] = file
		}
	}
}
