package deploy

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// fullDiskScript runs the backup service on a small file system. $1 is the directory of its
// credentials, which also has the service's commands in the file "service".
const fullDiskScript = `
export CREDENTIALS_DIRECTORY=$1 STATE_DIRECTORY=$1/disk
mkdir $STATE_DIRECTORY; mount -t tmpfs -o size=16m tmpfs $STATE_DIRECTORY; cd $STATE_DIRECTORY
run() { (cd /; sh -e $CREDENTIALS_DIRECTORY/service); }
fill() { if cat /dev/zero >>$1; then exit 1; fi; test $(df --output=avail . | tail -1) = 0; }
old() { for days; do head -c 1M /dev/zero >authd-d$days.snapshot; touch -d "$days days ago" authd-d$days.snapshot; done; }
want() { test "$(echo authd-d* | tr -cd 0-9)" = $1; }
reset() { authd backup verify last-good; test authd-2*.snapshot -ef last-good; rm -- *; }

: The first run has no backups to measure.
run; reset

: With enough room, only age counts, and only after a success.
old 1 6 8
if AUTHD_BACKUP_RECIPIENT=invalid run; then exit 1; fi
want 168
run; want 16; reset

: A full disk loses the oldest backups, and no more than necessary.
old 1 2 3 4 5 6; fill other
run; want 123; reset

: A killed run has filled the disk.
old 1 2; fill .authd-d3.snapshot-1
run; want 12; reset

: The runs after the last good one failed.
old 1 2 3 4; ln -s authd-d4.snapshot last-good; fill other
if AUTHD_BACKUP_RECIPIENT=invalid run; then exit 1; fi
want 14
run; reset

: The only backup stays, although no other fits.
old 9; fill other
if run; then exit 1; fi
want 9
`

// TestBackupServiceOnFullDisk runs the commands of deploy/authd-dns-backup.service.
func TestBackupServiceOnFullDisk(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	c := testbed.StartCluster(l, testbed.Build(l, "lab"))
	unit, err := os.ReadFile("../../../deploy/authd-dns-backup.service")
	if err != nil {
		t.Fatal(err)
	}
	text := strings.NewReplacer("\\\n", " ", "%%", "%", "/usr/bin/authd", c.Binary).Replace(string(unit))
	var commands []string
	for _, match := range regexp.MustCompile(`(?m)^ExecStart\w*=(.*)`).FindAllStringSubmatch(text, -1) {
		commands = append(commands, match[1])
	}
	l.WriteFile("backup/service", strings.Join(commands, "\n"))
	var token struct{ Secret string }
	c.Request(1, "POST", "/v1/tokens?wait=propagated", map[string]string{"role": "backup"}, &token)
	l.Run("chmod", "600", l.WriteFile("backup/token", token.Secret))
	dir := l.Dir + "/backup"
	l.Run("cp", c.CAFile(), dir+"/ca.pem")
	script := "export AUTHD_ADDR=" + c.APIURL(1) + strings.ReplaceAll(fullDiskScript, "authd ", c.Binary+" ")
	l.Run("unshare", "--mount", "bash", "-exc", script, "bash", dir)
}
