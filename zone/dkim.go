package zone

import (
	"encoding/asn1"
	"encoding/base64"
	"fmt"
	"strings"
)

// checkDKIMRecord returns an error if text is a third-party DKIM record whose key is truncated or
// damaged. Some control panels keep only the first 255 bytes of a TXT value, which makes all of
// that sender's mail fail verification. It does not assess the strength of the key.
func checkDKIMRecord(text string) error {
	algorithm := "rsa"
	key := ""
	hasKey := false
	for tag := range strings.SplitSeq(text, ";") {
		name, value, _ := strings.Cut(tag, "=")
		switch strings.TrimSpace(name) {
		case "k":
			algorithm = strings.TrimSpace(value)
		case "p":
			key = strings.Join(strings.Fields(value), "")
			hasKey = true
		}
	}
	if !hasKey {
		if strings.HasPrefix(text, "v=DKIM1") {
			return fmt.Errorf("the DKIM record has no p= tag: copy the whole record (RFC 6376 section 3.6.1)")
		}
		return nil // not a key record; possibly a policy
	}
	data, err := base64.StdEncoding.DecodeString(key)
	if err == nil && algorithm == "rsa" && len(data) > 0 {
		var raw asn1.RawValue
		var rest []byte
		if rest, err = asn1.Unmarshal(data, &raw); err == nil && len(rest) > 0 {
			err = fmt.Errorf("%d trailing bytes", len(rest))
		}
	}
	if err != nil || algorithm == "ed25519" && len(data) != 0 && len(data) != 32 {
		return fmt.Errorf("the DKIM key in p= is truncated or damaged: copy the whole record")
	}
	return nil
}
