package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// s3ServerPath is where "make programs" installs versitygw, an S3 server that checks request
// signatures and permissions.
const s3ServerPath = "../../../.tools/versitygw-v1.12.0"

// These are the address of the S3 server and the credentials with which backups are uploaded.
const (
	s3Hostname, s3Address   = "s3.example.net", "192.0.2.30"
	s3URL                   = "https://" + s3Hostname + ":7070"
	s3AccessKeyID, s3Secret = "authd", "9f2c7d1e8b"
)

// s3Policy allows those credentials to write, read and list backups, but not to delete them.
const s3Policy = `{"Statement": [
  {"Effect": "Allow", "Principal": ["authd"], "Action": ["s3:PutObject", "s3:GetObject"], "Resource": ["arn:aws:s3:::authd-backups/*"]},
  {"Effect": "Allow", "Principal": ["authd"], "Action": ["s3:ListBucket"], "Resource": ["arn:aws:s3:::authd-backups"]}]}`

// startS3BackupServer starts the S3 server, and makes the operator's machine resolve its name and
// trust its certificate.
func (i *installGuideEnv) startS3BackupServer() {
	i.Helper()
	i.Setenv("AWS_CA_BUNDLE", "") // rclone fails if it inherits the host's value
	dir := filepath.Join(i.Dir, "store")
	for _, d := range []string{"buckets/authd-backups", "users"} {
		if err := os.MkdirAll(filepath.Join(dir, d), 0o700); err != nil {
			i.Fatal(err)
		}
	}
	i.Run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days",
		"2", "-subj", "/CN="+s3Hostname, "-addext", "subjectAltName=DNS:"+s3Hostname,
		"-keyout", dir+"/key", "-out", dir+"/certificate")
	i.Start("store",
		exec.Command(s3ServerPath, "--port", s3Address+":7070", "--cert", dir+"/certificate", "--key", dir+"/key",
			"--access", "owner", "--secret", "of the store", "--iam-dir", dir+"/users", "posix", dir+"/buckets"))
	i.WriteFile("store/policy", s3Policy)
	program, err := filepath.Abs(s3ServerPath)
	if err != nil {
		i.Fatal(err)
	}
	i.Eventually(testbed.Timeout, "the S3 server", func() error {
		_, err := i.runOperatorShell("curl -sSk -o /dev/null https://" + s3Address + ":7070")
		return err
	})
	if out, err := i.runOperatorShell(`echo "` + s3Address + " " + s3Hostname + `" >>/etc/hosts
cat ` + dir + `/certificate >>/etc/ssl/certs/ca-certificates.crt
` + program + ` admin --access owner --secret "of the store" --endpoint-url ` + s3URL +
		` create-user --access ` + s3AccessKeyID + ` --secret ` + s3Secret + ` --role user
curl -sSf --aws-sigv4 aws:amz:us-east-1:s3 --user "owner:of the store" --upload-file ` + dir + `/policy \
    --header "x-amz-content-sha256: $(sha256sum <` + dir +
		`/policy | cut -d" " -f1)" "` + s3URL + `/authd-backups?policy="`); err != nil {
		i.Fatalf("setting up the S3 user and policy: %v\n%s", err, out)
	}
}

// runbookCommandBlocks returns the indented code blocks between title and the next heading in
// docs/how-to/recovery.md.
func runbookCommandBlocks(t *testing.T, title string) (blocks []string) {
	t.Helper()
	page, err := os.ReadFile(recoveryPath)
	if err != nil {
		t.Fatal(err)
	}
	_, section, found := strings.Cut(string(page), title)
	section, _, _ = strings.Cut(section, "\n#")
	blocks = regexp.MustCompile(`(?m)(?:^    .*\n)+`).FindAllString(section, -1)
	if !found || len(blocks) == 0 {
		t.Fatalf("the runbook has no commands below %q", title)
	}
	return blocks
}

// TestRestoreOnNewMachine loses a whole cluster and the operator's machine. Only the offline copy
// of the keys and the S3 bucket remain. Following the runbook, a node with a new address must serve
// all customers' records and decrypt their keys.
func TestRestoreOnNewMachine(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	requireInstallPrograms(t)
	i := newInstallGuideEnv(l)
	i.runInstallSteps()
	safeDir := filepath.Join(i.Dir, "safe")
	i.Eventually(testbed.Timeout, "the records of "+extraCNAMEDomain, func() error {
		// On a busy machine, a query can time out.
		if out, err := i.runOperatorShell("authd domain verify " + extraCNAMEDomain); err != nil {
			return fmt.Errorf("%w\n%s", err, out)
		}
		return nil
	})
	if out, err := i.runOperatorShell("mkdir " + safeDir + "; cp mail-dns/authd-recovery.key " + safeDir); err != nil {
		t.Fatalf("copying the keys: %v\n%s", err, out)
	}
	for _, domain := range []string{"send.customer.test", extraCNAMEDomain} {
		// Wait, so that the backup includes the standby keys.
		i.Eventually(testbed.Timeout, "the standby key of "+domain, func() error {
			out, err := i.runOperatorShell("authd domain show " + domain)
			if !regexp.MustCompile(`(?ms)^\S+ +rsa +2048 +active .*^\S+ +rsa +2048 +next `).MatchString(out) {
				return fmt.Errorf("authd domain show printed no standby key:\n%s (error: %v)", out, err)
			}
			return nil
		})
	}
	i.runBackupSteps()
	// Record the keys that signers fetch and the answers that receivers get.
	const fetchKeys = "for domain in send.customer.test " + extraCNAMEDomain + `; do
curl -sSf --unix-socket /var/lib/authd-dns/api.sock http://localhost/v1/dkim/$domain?tenant=acme |
    tr , "\n" | grep -E "selector|LAB KEY"
done`
	answers := func(address string) string {
		t.Helper()
		out, err := i.runOperatorShell(`for name in $(ssh root@` + address + ` authd domain show -o json ` +
			extraCNAMEDomain + ` | grep -o "[^ \"]*\.dkim\.p-dns\.[a-z]*" | sort -u); do dig +short @` +
			address + ` $name TXT; done
dig +short @` + address + ` send.customer.test MX; dig +short @` + address + ` send.customer.test TXT`)
		if err != nil || strings.Count(out, "\n") < 4 {
			t.Fatalf("querying the customers' records: error %v, want at least 4 lines:\n%s", err, out)
		}
		return out
	}
	before := answers("192.0.2.11")
	keysBefore := i.runOnNode("192.0.2.11", fetchKeys, "LAB KEY")

	if out, err := i.runOperatorShell("cp /etc/authd-dns-backup/backup.env dist/authd-dns_*_amd64.deb " +
		safeDir + "; mv " + safeDir + "/authd-dns_*.deb " + safeDir + "/authd-dns.deb"); err != nil {
		t.Fatalf("copying backup.env and the package: %v\n%s", err, out)
	}
	for _, address := range []string{"192.0.2.11", "192.0.2.12", "192.0.2.13"} {
		i.runOnNode(address, stopNodeScript+"rm -rf /etc/authd-dns /var/lib/authd-dns")
	}
	if out, err := i.runOperatorShell("rm -rf /etc/authd-dns* /var/lib/authd-dns-backup * .[a-z]*"); err != nil {
		t.Fatalf("wiping the operator's machine: %v\n%s", err, out)
	}
	i.sourceDir, i.docPath = safeDir, "the runbook"
	i.WriteFile("safe/env", "")
	i.startMachine("192.0.2.14")

	i.pendingCodeBlocks = runbookCommandBlocks(t, "**Verify your backups.**")[:1]
	i.runNextCodeBlock("--max-age 30h", "2 domains, 1 tenant", "key-encryption key: version 1")
	const upload = "cp backups/*.snapshot last.snapshot; scp *.deb *.key last.snapshot root@192.0.2.14:/root/"
	if out, err := i.runOperatorShell(upload); err != nil {
		t.Fatalf("%s: %v\n%s", upload, err, out)
	}
	i.runOnNode("192.0.2.14", "apt-get install -y /root/authd-dns.deb")
	restore := commandsToRestoreOnNewMachine(l)[0]
	i.runOnNode("192.0.2.14", restore+" --no-wait", "2 domains, 1 tenant", "tokens will work", "ns1.p-dns.test.")

	if after := answers("192.0.2.14"); after != before {
		t.Errorf("answers of the restored node:\n%s\nwant those of the old nodes:\n%s", after, before)
	}
	if after := i.runOnNode("192.0.2.14", fetchKeys); after != keysBefore {
		t.Errorf("keys fetched from the restored node:\n%s\nwant:\n%s", after, keysBefore)
	}
}

// requireInstallPrograms fails the test if a program that docs/how-to/install.md uses is missing,
// and skips it without the tag integration.
func requireInstallPrograms(t *testing.T) {
	t.Helper()
	for program, pkg := range map[string]string{
		"nft":        "nftables",
		"haproxy":    "haproxy",
		"promtool":   "prometheus",
		"curl":       "curl",
		"rclone":     "rclone",
		s3ServerPath: "",
	} {
		if _, err := testnet.FindProgram(program); err != nil {
			testnet.SkipOrFail(t, "%v: apt-get install %s", err, pkg)
		}
	}
}
