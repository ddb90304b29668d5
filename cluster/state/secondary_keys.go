package state

// What secondaries mean for the keys of customers.

// SecondaryTime is how long, in seconds, an emergency waits for secondaries to answer the new key. Whoever stole
// the old one signs in the customer's name meanwhile.
const SecondaryTime = 10 * 60

// HidesQueries says whether receivers may ask secondaries for a domain's keys. Nobody counts these queries. So an old
// key counts as asked for, until the policy's ceiling.
func (m Machine) HidesQueries(d *Domain) bool {
	for s := range m.Zones().Secondaries() {
		if s.Asked() && s.HasKeys(d.Mode) {
			return true
		}
	}
	return false
}
