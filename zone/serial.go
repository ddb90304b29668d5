package zone

import (
	"fmt"
	"strconv"
)

// A server that signs a platform zone gives it serials of its own, and so does a DNS company that edits its copies. So the
// zone's SOA record does not say how old their copy is. Another record in the zone has authd's serial as text.

// SerialName is the name in a platform zone that has the zone's serial as a TXT record. It has an underscore because many platforms
// have a name below dkim for each customer (see BoundTargets in cluster/state), and one of these may be called serial.
func SerialName(apex Name) (Name, error) { return apex.Child("_serial", "dkim") }

// SerialRRset is the serial of a platform zone as text.
func (p *Platform) SerialRRset(serial uint32) (set RRset, ok bool) {
	n, err := SerialName(p.apex)
	if err != nil {
		return set, false
	}
	var hashed hashedName
	hashed.setName(string(n))
	labels := n[:len(n)-len(p.apex)]
	if found, ok := findNode(p.block, 0, hashed.hash[hashed.numLabels], []byte(labels)); !ok || !found.hasFlag(nodeSerialTXT) {
		return set, false
	}
	return RRset{Owner: n, Type: TypeTXT, TTL: TTLSerial, Data: serialTXTData(serial)}, true
}

func serialTXTData(serial uint32) [][]byte {
	text := strconv.FormatUint(uint64(serial), 10)
	return [][]byte{append([]byte{byte(len(text))}, text...)}
}

// ParseSerial parses the text of the TXT record that holds a zone's serial.
func ParseSerial(text string) (uint32, error) {
	serial, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return 0, fmt.Errorf("%q is no serial", escapeInput(text))
	}
	return uint32(serial), nil
}
