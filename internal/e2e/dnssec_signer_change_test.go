package e2e_test

import (
	"errors"
	"os"
	"testing"
)

// TestAnotherProgramSignsWithOtherKeys follows docs/dnssec.md after the server that signs is lost with its keys: DNSSEC ends, and begins
// again with another program. Resolvers have answers all the time. With AUTHD_SIGNER=bind, BIND is lost, and Knot takes its place.
func TestAnotherProgramSignsWithOtherKeys(t *testing.T) {
	first, next := "knot", "bind"
	if os.Getenv("AUTHD_SIGNER") == "bind" {
		first, next = next, first
	}
	s := startSigned(t, first, "bind")
	if s == nil {
		return
	}
	old := s.enterDS()
	signer, face := s.secondaries[0], s.secondaries[1]
	signer.Stop()
	s.validated("the server that signs is lost")

	s.endSigning()
	s.resolves("the DS record is gone", false)
	face.Reconfigure(s.config(face))
	s.unsigned(face, "a copy without signatures")
	s.change()
	s.unsigned(face, "a change after it")

	s.signer = "192.0.2.63"
	s.must("server", "set", "signer1", s.signer, "--signs")
	signer.software = next
	signer.Secondary = s.in().StartSecondary(next, s.signer, s.config(signer))
	face.Reconfigure(s.config(face))
	s.resolves("another program signs", false)
	s.change()
	s.delegate()
	if ds := s.enterDS(); ds == old {
		t.Errorf("the DS record is still %s", ds)
	}
	s.copiedWhole()

	s.endSigning()
	for _, one := range s.secondaries {
		one.Reconfigure(s.config(one))
		s.unsigned(one, "the end of DNSSEC")
	}
}

// unsigned waits until a secondary has the zones as the nodes have them, without signatures.
func (s *signedLab) unsigned(f *follower, what string) {
	s.Helper()
	for _, apex := range followedZones {
		s.eventually(labSettle, what+": "+apex, func() error {
			if err := s.same(1, f, apex); err != nil {
				return errors.New(err.Error()) // also if the serial is the same: it copies the zone whole
			}
			return nil
		})
	}
	s.resolves(what, false)
}
