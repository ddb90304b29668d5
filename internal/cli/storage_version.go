package cli

import (
	"fmt"
	"io"

	"authd/api"
)

// storageVersionCmd implements "authd node storage-version".
type storageVersionCmd struct {
	clientFlags
	Raise  bool   `xor:"storage-version" help:"Raise the storage version now. You can no longer downgrade afterwards."`
	Pin    bool   `xor:"storage-version" help:"Pin the storage version, so that you can still downgrade."`
	Unpin  bool   `xor:"storage-version" help:"Remove the pin, so that the storage version is raised automatically."`
	Reason string `with:"raise,pin,unpin" help:"Reason to record in the audit log."`
}

func (storageVersionCmd) Help() string {
	return `The cluster's data has a storage version, and each release supports versions up to a maximum. New
features require a higher storage version. The leader raises it after all nodes have run the new
release for one day. Until then, you can downgrade every node to the previous release.

    authd node storage-version
    authd node storage-version --pin --reason "we compare the new release for a week"
    authd node storage-version --raise
`
}

func (c *storageVersionCmd) Run(s *session) error {
	change := api.StorageVersionChange{Raise: c.Raise, Reason: c.Reason}
	if c.Pin || c.Unpin {
		change.Pin = &c.Pin
	}
	var version api.StorageVersion
	var err error
	switch {
	case change.Raise || change.Pin != nil:
		version, err = s.api.ChangeStorageVersion(s.Ctx, change)
	default:
		version, err = s.api.StorageVersion(s.Ctx)
	}
	if err != nil {
		return err
	}
	return s.printTableOrJSON(version, func(w io.Writer) { printStorageVersion(w, &version) })
}

func printStorageVersion(w io.Writer, version *api.StorageVersion) {
	writeRow(w, "NODE", "KNOWS VERSION", "RELEASE")
	for _, n := range version.Nodes {
		if n.MaxSupported == 0 {
			writeRow(w, n.NodeID, "?", "does not answer")
			continue
		}
		writeRow(w, n.NodeID, n.MaxSupported, n.SoftwareVersion)
	}
	printStorageVersionSummary(w, version)
}

// printStorageVersionSummary prints the storage version, and whether and for how long a downgrade
// is still possible.
func printStorageVersionSummary(w io.Writer, version *api.StorageVersion) {
	fmt.Fprintf(w, "The data have storage version %d.\n", version.StorageVersion)
	if version.BlockedBy != "" {
		fmt.Fprintf(w, "It does not rise: %s.\n", version.BlockedBy)
	} else if version.Pinned {
		fmt.Fprintln(w, "It does not rise until you type: authd node storage-version --unpin")
	}
	if version.MaxSupportedByAll > version.StorageVersion && version.AutoRaiseAt != nil && version.BlockedBy == "" && !version.Pinned {
		fmt.Fprintf(w, "It rises to %d at %s. Until then, you can go back to the older program.\n", version.MaxSupportedByAll, formatTime(version.AutoRaiseAt))
	}
}
