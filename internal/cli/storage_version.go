package cli

import (
	"fmt"
	"io"

	"authd/api"
)

// changeStorageVersion raises, pins or unpins the storage version.
func (c *settingsSetCmd) changeStorageVersion(s *session) error {
	change := api.SettingsChange{RaiseStorageVersion: c.RaiseStorageVersion}
	if c.PinStorageVersion || c.UnpinStorageVersion {
		change.StorageVersionPinned = &c.PinStorageVersion
	}
	if _, err := s.api.UpdateSettings(s.Ctx, change, api.WithReason(c.Reason)); err != nil {
		return err
	}
	cluster, err := s.api.GetStatus(s.Ctx)
	if err != nil {
		return fmt.Errorf("the change was applied, but the storage version cannot be read: %w", err)
	}
	version := cluster.StorageVersion
	return s.printTableOrJSON(version, func(w io.Writer) { printStorageVersion(w, &version) })
}

func printStorageVersion(w io.Writer, version *api.StorageVersion) {
	writeRow(w, "NODE", "MAX STORAGE VERSION", "VERSION")
	for _, n := range version.Nodes {
		if n.MaxSupported == 0 {
			writeRow(w, n.NodeID, "?", "unreachable")
			continue
		}
		writeRow(w, n.NodeID, n.MaxSupported, n.SoftwareVersion)
	}
	printStorageVersionSummary(w, version)
}

// printStorageVersionSummary prints the storage version, and whether and for how long a downgrade
// is still possible.
func printStorageVersionSummary(w io.Writer, version *api.StorageVersion) {
	fmt.Fprintf(w, "The cluster uses storage version %d.\n", version.StorageVersion)
	if version.BlockedBy != "" {
		fmt.Fprintf(w, "The storage version cannot be raised: %s.\n", version.BlockedBy)
	} else if version.Pinned {
		fmt.Fprintln(w, "The storage version is pinned. To unpin it, run: authd settings set --unpin-storage-version")
	}
	if version.MaxSupportedByAll > version.StorageVersion && version.AutoRaiseAt != nil && version.BlockedBy == "" && !version.Pinned {
		fmt.Fprintf(w, "It will be raised to %d at %s. Until then, you can downgrade to the previous release.\n", version.MaxSupportedByAll, formatTime(version.AutoRaiseAt))
	}
}
