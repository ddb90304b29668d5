package cli

import (
	"fmt"
	"io"

	"authd/api"
)

// storageVersionCmd is `authd node storage-version`.
type storageVersionCmd struct {
	clientFlags
	Raise  bool   `xor:"storage-version" help:"Raise the storage version now. Then there is no way back to an older program."`
	Pin    bool   `xor:"storage-version" help:"Keep the storage version as it is, so that the way back stays open."`
	Unpin  bool   `xor:"storage-version" help:"End --pin."`
	Reason string `with:"raise,pin,unpin" help:"Why, for the audit."`
}

func (storageVersionCmd) Help() string {
	return `The data of the cluster have a storage version, and each program knows storage versions up to some number. New features of a release
need a higher storage version. When all nodes have had the new program for a day, the leader raises the storage version. Until then,
you can go back to the old program on every node.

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
	var l api.StorageVersion
	var err error
	switch {
	case change.Raise || change.Pin != nil:
		l, err = s.api.ChangeStorageVersion(s.Ctx, change)
	default:
		l, err = s.api.StorageVersion(s.Ctx)
	}
	if err != nil {
		return err
	}
	return s.show(l, func(w io.Writer) { printStorageVersion(w, &l) })
}

func printStorageVersion(w io.Writer, l *api.StorageVersion) {
	row(w, "NODE", "KNOWS VERSION", "RELEASE")
	for _, n := range l.Nodes {
		if n.MaxSupported == 0 {
			row(w, n.ID, "?", "does not answer")
			continue
		}
		row(w, n.ID, n.MaxSupported, n.Release)
	}
	sayStorageVersion(w, l)
}

// sayStorageVersion says whether the way back to an older program is open.
func sayStorageVersion(w io.Writer, l *api.StorageVersion) {
	fmt.Fprintf(w, "The data have storage version %d.\n", l.StorageVersion)
	if l.BlockedBy != "" {
		fmt.Fprintf(w, "It does not rise: %s.\n", l.BlockedBy)
	} else if l.Pinned {
		fmt.Fprintln(w, "It does not rise until you type: authd node storage-version --unpin")
	}
	if l.Next > l.StorageVersion && l.RaiseAt != nil && l.BlockedBy == "" && !l.Pinned {
		fmt.Fprintf(w, "It rises to %d at %s. Until then, you can go back to the older program.\n", l.Next, when(l.RaiseAt))
	}
}
