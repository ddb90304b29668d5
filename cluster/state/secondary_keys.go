package state

// What secondaries mean for the keys of customers.

// SecondaryTime is how long, in seconds, an emergency waits for secondaries to answer the new key. Whoever stole
// the old one signs in the customer's name meanwhile.
const EmergencySecondaryTimeout = 10 * 60

// HidesQueries says whether receivers may ask secondaries for a domain's keys. Nobody counts these queries. So an old
// key counts as asked for, until the policy's ceiling.
func (st State) HasUncountedQueries(d *Domain) bool {
	for s := range st.PlatformConfig().Secondaries() {
		if s.MayBeQueried() && s.ServesKeys(d.Mode) {
			return true
		}
	}
	return false
}
