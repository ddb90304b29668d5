package state

import (
	"bufio"
	"io"

	"authd/state/accounts"
)

// A Summary identifies a state, and says how large it is.
type Summary struct {
	ClusterID              string
	Index                  uint64
	Time                   int64 // in Unix seconds
	NumDomains, NumTenants int
}

// Summary returns the summary of st.
func (st State) Summary() Summary {
	return Summary{st.Settings().ClusterID, st.Index(), st.Time(), st.DomainCount(), st.Accounts().TenantCount()}
}

// SummarizeSnapshot is like [VerifySnapshotChecksums], but also returns the summary of the snapshot's
// state, and requires that nothing follows the snapshot.
func SummarizeSnapshot(r io.Reader) (s Summary, err error) {
	in := bufio.NewReaderSize(r, 64<<10)
	if err := scanFrames(in, s.add); err != nil {
		return Summary{}, err
	}
	return s, expectEOF(in)
}

// add updates s with the contents of f.
func (s *Summary) add(f snapshotFrame) (err error) {
	switch f.section {
	case sectionCore:
		return f.forEachItem(func(item string) error {
			return decodeObject(item, func(core snapshotCore) bool {
				s.ClusterID, s.Index, s.Time = core.Settings.ClusterID, core.Index, core.Time
				return true
			})
		})
	case sectionTenants:
		return f.forEachItem(func(item string) error {
			return decodeObject(item, func(t accounts.Tenant) bool {
				if !t.Deleted {
					s.NumTenants++
				}
				return true
			})
		})
	case sectionDomains:
		for rest := f.body; len(rest) > 0 && err == nil; s.NumDomains++ {
			if _, rest, err = cutLengthPrefixed(rest); err == nil { // the fields
				_, rest, err = cutLengthPrefixed(rest) // the answers
			}
		}
	}
	return err
}
