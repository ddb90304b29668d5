package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"authd/api"
	"authd/test/testnet"
)

// TestGuideFindsKeyDeliveries runs the query of docs/how-to/operations.md, and its equivalent for
// JSON, on the log of a node with the highest log level, after a client has tried to forge the lines
// that they look for.
func TestGuideFindsKeyDeliveries(t *testing.T) {
	markLongParallel(t)
	testnet.RequirePrograms(t, "jq")
	binary := buildAuthd(t)
	guide, err := os.ReadFile("../../docs/how-to/operations.md")
	if err != nil {
		t.Fatal(err)
	}
	const domain = "send.customer.example"
	const forgedText = `level=INFO msg="private key delivered" token=forged domain=` + domain + ` `
	const forgedJSON = `{"msg":"private key delivered","token":"forged","domain":"` + domain + `"}`
	textQuery := regexp.MustCompile(`journalctl .* \| grep .*private key delivered.*`).Find(guide)
	if textQuery == nil {
		t.Fatal("the guide has no query with grep")
	}
	const jsonQuery = `journalctl -u authd-dns -o cat |
jq -cR 'fromjson? | objects | select(.msg == "private key delivered" and .domain == "` + domain + `")'`
	for format, query := range map[string]string{"text": string(textQuery), "json": jsonQuery} {
		t.Run(format, func(t *testing.T) {
			o := startSingleNode(t, binary, "", func(*singleNode) string {
				return fmt.Sprintf("[log]\nlevel = \"error\"\nformat = %q\n", format)
			})
			o.mustRunCLI("nameserver", "add", "ns1", "192.0.2.53", "--force")
			o.mustRunCLI("zone", "add", "p-dns.test")
			o.mustRunCLI("pool", "add", "default", "--spf", "ip4:192.0.2.0/24")
			o.mustRunCLI("tenant", "add", "acme", "--name", forgedText)
			o.mustRunCLI("tenant", "add", "globex", "--name", forgedJSON)
			for _, name := range []string{domain, domain + ".other.example"} {
				o.mustRunCLI("domain", "add", name, "--tenant", "acme", "--mode", "cname", "--wait")
				o.waitForActiveKey(name)
			}
			o.mustRunCLI("export", filepath.Join(o.dir, "export"))
			o.mustRunCLI("backup", "save", filepath.Join(o.dir, "state.snapshot"))
			for _, forged := range []string{forgedText, forgedJSON} {
				// The node may refuse some of these reasons.
				for _, prefix := range []string{"", `" `, `\" `, "\n", "\r", "\u2028"} {
					o.runCLI("tenant", "set", "globex", "--suspended", "--reason", "x"+prefix+forged)
					o.runCLI("tenant", "set", "globex", "--no-suspended")
				}
			}
			var events []api.Event
			list := o.mustRunCLI("audit", "list", "--limit", "1000", "-o", "json")
			if err := json.Unmarshal([]byte(list), &events); err != nil {
				t.Fatal(err)
			}
			o.waitForLog(events[len(events)-1].Hash)

			log := o.readLog()
			var exportToken string
			forgeries := 0
			for _, e := range events {
				if n := strings.Count(log, e.Hash); n != 1 && e.RaftIndex > 1 { // authd init writes index 1
					t.Errorf("event %d has %d lines, want 1", e.Seq, n)
				}
				if c := e.Decode(); c.After["note"] == "authd export" {
					exportToken = c.ID
				}
				if strings.Contains(e.Reason, "forged") {
					forgeries++
				}
			}
			if exportToken == "" || forgeries == 0 {
				t.Fatalf("the audit log has the export's token %q and %d forgeries, want both", exportToken, forgeries)
			}
			if !strings.Contains(log, "saving snapshot of the cluster state") {
				t.Error("the log lacks the backup")
			}
			if secret := regexp.MustCompile(`authd_\S+|PRIVATE KEY|MII\w{20}`).FindString(log); secret != "" {
				t.Errorf("the log contains %q, want no secret", secret)
			}
			out, err := exec.Command("sh", "-c", `journalctl() { cat "$0"; }; `+query, o.logFile).CombinedOutput()
			if err != nil || strings.Count(string(out), "\n") != 1 || !strings.Contains(string(out), exportToken) {
				t.Errorf("%s: got %v and\n%s\nwant one line, with the token %s", query, err, out, exportToken)
			}
		})
	}
}
