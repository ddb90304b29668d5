package zone

import (
	"fmt"
	"strconv"
)

// A signing secondary assigns its own SOA serials to a platform zone, and so does a DNS provider
// that edits its copy. The SOA record therefore does not show how current such a copy is, so authd
// also publishes its own serial in a TXT record.

// SerialName returns the name of the TXT record that holds the serial of the platform zone at apex.
// Its label begins with an underscore, so that it cannot be the imported target of a customer.
func SerialName(apex Name) (Name, error) { return apex.Child("_serial", "dkim") }

// SerialRRset returns the TXT RRset that publishes serial in the platform zone.
func (p *Platform) SerialRRset(serial uint32) RRset {
	n, _ := SerialName(p.apex) // RenderPlatform has checked it
	return TextRRset(n, TTLSerial, fmt.Sprint(serial))
}

// ParseSerial parses the text of the TXT record that holds a zone's serial.
func ParseSerial(text string) (uint32, error) {
	serial, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return 0, fmt.Errorf("invalid serial %q", escapeInput(text))
	}
	return uint32(serial), nil
}
