package cli

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/internal/node"
)

// kekCmd implements "authd kek".
type kekCmd struct {
	Add    node.AddKEKCmd `cmd:"" help:"Add a new version of the key-encryption key to a key file."`
	Rotate kekRotateCmd   `cmd:"" help:"Re-encrypt all private keys with another version of the key-encryption key."`
}

func (kekCmd) Help() string {
	return `Each node reads the key-encryption key from a file or a program (see docs/how-to/operations.md).
"authd status" shows which versions are in use.

    authd kek add /etc/authd-dns/kek
    authd kek rotate --target-version 2
`
}

// kekVersions returns the sorted versions of the key-encryption key that are in use or present on a
// node.
func kekVersions(status *api.KEKStatus) []uint16 {
	var list []uint16
	for v := range status.KeyCountByVersion {
		n, _ := strconv.ParseUint(v, 10, 16)
		list = append(list, uint16(n))
	}
	for _, n := range status.Nodes {
		list = append(list, n.Versions...)
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// shouldShowKEKStatus reports whether there are several KEK versions, a KEK rotation is in
// progress, or a reachable node is missing a version.
func shouldShowKEKStatus(status *api.KEKStatus) bool {
	versions := kekVersions(status)
	lacksVersion := func(n api.NodeKEKVersions) bool { return n.Reachable && len(n.Versions) < len(versions) }
	return len(versions) > 1 || status.KeysToReencrypt > 0 || slices.ContainsFunc(status.Nodes, lacksVersion)
}

func printKEKStatus(out io.Writer, status *api.KEKStatus) {
	writeRow(out, "KEK", "PRIVATE KEYS", "NODES")
	for _, v := range kekVersions(status) {
		var nodeIDs []string
		for _, n := range status.Nodes {
			if slices.Contains(n.Versions, v) {
				nodeIDs = append(nodeIDs, n.NodeID)
			}
		}
		version := fmt.Sprint(v)
		writeRow(out, "version "+version, status.KeyCountByVersion[version], strings.Join(nodeIDs, " "))
	}
	if status.KeysToReencrypt > 0 {
		fmt.Fprintf(out, "%s still to be re-encrypted with KEK version %d\n",
			english.Count(status.KeysToReencrypt, "private key"), status.CurrentVersion)
	}
	if ids := nodesWithOldCA(status); len(ids) > 0 {
		fmt.Fprintf(out, "Keep the old KEK version: %s may still need it to connect.\n", strings.Join(ids, ", "))
	}
}

// nodesWithOldCA returns the nodes that have not yet confirmed that their copy of the cluster's
// certificate authority is encrypted with the current version of the key-encryption key.
func nodesWithOldCA(status *api.KEKStatus) (ids []string) {
	for _, n := range status.Nodes {
		if status.CurrentVersion != 0 && n.CAVersion != status.CurrentVersion {
			ids = append(ids, n.NodeID)
		}
	}
	return ids
}

// caStorageTimeout is how long "authd kek rotate" waits for all nodes to store the re-encrypted CA.
const caStorageTimeout = 30 * time.Second

type kekRotateCmd struct {
	clientFlags

	TargetVersion uint16 `required:"" help:"Version of the key-encryption key to use. Every node must have it."`
	Reason        string `help:"Reason to record in the audit log."`
}

func (kekRotateCmd) Help() string {
	return `Re-encryption includes the cluster's CA key. Every node must already have the new version. The
operation continues if you exit; rerun the command to see its progress.

When it is complete and no node needs the old version, you can delete that from the nodes' key files.
Keep a copy for as long as you keep backups that were made before the rotation.

A rotation does not lock out a thief of the old version. See "authd node recover-compromised".

    authd kek add /etc/authd-dns/kek        # then copy the file to every node
    authd kek rotate --target-version 2 --reason "an operator left"
`
}

func (c *kekRotateCmd) Run(s *session) error {
	const effect = "all private keys, and so all later backups, would need KEK version %d. You cannot go back."
	if err := s.confirm(fmt.Sprintf(effect, c.TargetVersion)); err != nil {
		return err
	}
	status, err := s.api.RotateKEK(s.Ctx, api.RotateKEKRequest{TargetVersion: c.TargetVersion, Reason: c.Reason})
	if err != nil {
		return err
	}
	bar := newProgressBar(s.Stderr, "re-encrypted", status.KeysToReencrypt)
	deadline := time.Now().Add(caStorageTimeout)
	shouldWaitForCA := func() bool { return len(nodesWithOldCA(&status)) > 0 && time.Now().Before(deadline) }
	for status.KeysToReencrypt > 0 || shouldWaitForCA() {
		if err := s.Sleep(200 * time.Millisecond); err != nil {
			return err
		}
		cluster, err := s.api.GetStatus(s.Ctx)
		if err != nil {
			return fmt.Errorf("re-encryption continues in the background, but its progress could not be read: %w", err)
		}
		status = cluster.KEK
		bar.update(max(0, bar.total-status.KeysToReencrypt))
	}
	bar.finish()
	return s.printTableOrJSON(status, func(out io.Writer) {
		printKEKStatus(out, &status)
		fmt.Fprintf(out, "Add the line for version %d to your offline copy of the recovery file or the kek file.\n"+
			"Without it, the private keys in new backups cannot be decrypted.\n", c.TargetVersion)
	})
}
