package state

// This file describes how secondaries affect key rotation.

// EmergencyWaitForSecondaries is how long an emergency rotation waits for secondaries to serve the
// new key, in seconds. It is short because an attacker can sign with the old key in the meantime.
const EmergencyWaitForSecondaries = 10 * 60

// SecondariesMayServeKeys reports whether receivers may query secondaries for the keys of d.
func (st State) SecondariesMayServeKeys(d *Domain) bool {
	for s := range st.PlatformConfig().Secondaries() {
		if s.MayBeQueried() && s.ServesKeys(d.Mode) {
			return true
		}
	}
	return false
}
