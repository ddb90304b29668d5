package dns

import (
	"errors"
	"testing"

	"authd/internal/testenv"
	"authd/test/integration/testbed"
)

// TestDNSSECRecoversFromLostSigningKeys follows docs/how-to/dnssec.md after the signing secondary
// is lost together with its keys. It turns DNSSEC off, and then on again with different software.
// Names must resolve throughout.
func TestDNSSECRecoversFromLostSigningKeys(t *testing.T) {
	testRecoveryFromLostSigningKeys(t, "knot", "bind")
}

func TestDNSSECRecoversFromLostSigningKeysOfBIND(t *testing.T) {
	if !testenv.IsLong() {
		t.Skip("very slow test; run it with AUTHD_LONG=1 and -tags integration")
	}
	testRecoveryFromLostSigningKeys(t, "bind", "knot")
}

func testRecoveryFromLostSigningKeys(t *testing.T, first, next string) {
	env := startDNSSECEnv(t, first, "bind")
	if env == nil {
		return
	}
	old := env.publishDS()
	signer := env.secondaries[0]
	replica := env.secondaries[1]
	signer.Stop()
	env.checkResolverValidates("after losing the signing secondary")

	env.disableDNSSEC()
	env.checkResolves("after removing the DS record", false)
	replica.Reconfigure(env.secondaryConfig(replica))
	env.waitForUnsignedZones(replica, "after reconfiguring the replica")
	env.makeRandomChange()
	env.waitForUnsignedZones(replica, "after a change without DNSSEC")

	env.signingSecondaryAddr = "192.0.2.63"
	env.CLI("nameserver", "set", "signer1", env.signingSecondaryAddr, "--signs-zones")
	signer.software = next
	signer.Secondary = env.StartSecondary(next, env.signingSecondaryAddr, env.secondaryConfig(signer))
	replica.Reconfigure(env.secondaryConfig(replica))
	env.checkResolves("after starting the new signing secondary", false)
	env.makeRandomChange()
	env.updateDelegation()
	if ds := env.publishDS(); ds == old {
		t.Errorf("DS record is still %s, want one for a new key", ds)
	}
	env.waitSecondariesIdentical()

	env.disableDNSSEC()
	for _, secondary := range env.secondaries {
		secondary.Reconfigure(env.secondaryConfig(secondary))
		env.waitForUnsignedZones(secondary, "after disabling DNSSEC")
	}
}

// waitForUnsignedZones waits until a secondary serves the same unsigned zones as the nodes, and
// then checks that names resolve.
func (env *dnssecEnv) waitForUnsignedZones(f *labSecondary, phase string) {
	env.Helper()
	for _, apex := range transferredZones {
		env.Eventually(testbed.Timeout, phase+": "+apex, func() error {
			if err := env.compareZone(1, f, apex); err != nil {
				// Unwrap the error to keep waiting even if the serials match, because a full zone
				// transfer is pending.
				return errors.New(err.Error())
			}
			return nil
		})
	}
	env.checkResolves(phase, false)
}
