package zone

import (
	"fmt"
	"strconv"
)

// A signing secondary assigns its own SOA serials to a platform zone, and so does a DNS provider
// that edits its copy. The SOA record therefore does not show how current such a copy is, so authd
// also publishes its own serial in a TXT record.

// SerialName returns the name of the TXT record that holds the serial of the platform zone at apex.
// The label begins with an underscore, because many platforms have a name below dkim for each
// customer (see BoundTargets in cluster/state), and a customer could be called "serial".
func SerialName(apex Name) (Name, error) { return apex.Child("_serial", "dkim") }

// SerialRRset returns the TXT RRset that publishes serial in the platform zone, and reports whether
// the zone has such a record.
func (p *Platform) SerialRRset(serial uint32) (set RRset, ok bool) {
	n, err := SerialName(p.apex)
	if err != nil {
		return set, false
	}
	var hashed hashedName
	hashed.setName(string(n))
	labels := n[:len(n)-len(p.apex)]
	if found, ok := findNode(p.block, 0, hashed.suffixHashes[hashed.numLabels], []byte(labels)); !ok || !found.hasFlag(nodeFlagSerialTXT) {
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
		return 0, fmt.Errorf("invalid serial %q", escapeInput(text))
	}
	return uint32(serial), nil
}
