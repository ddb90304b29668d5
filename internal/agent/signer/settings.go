package signer

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"authd/internal/tomlfile"
)

// Settings is the [milter] section of the configuration file.
type Settings struct {
	Listen            []string          `toml:"listen"`
	TrustedNetworks   []string          `toml:"trusted_networks"`
	TrustedLogins     []string          `toml:"trusted_logins"`
	SignForwardedMail bool              `toml:"sign_forwarded_mail"`
	SignatureLifetime tomlfile.Duration `toml:"signature_lifetime"`
}

// minSignatureLifetime is the shortest time after which the operator may let signatures expire. It
// leaves time for ordinary delays in delivery, such as a receiver's greylisting.
const minSignatureLifetime = time.Hour

// Validate checks all settings but the addresses in Listen. Its errors begin with the offending key.
func (c *Settings) Validate() error {
	if len(c.Listen) == 0 && len(c.TrustedNetworks)+len(c.TrustedLogins) > 0 {
		return errors.New("listen: missing: set an address for the mail server, such as 127.0.0.1:8891")
	}
	if len(c.Listen) == 0 && c.SignatureLifetime != 0 {
		return errors.New("signature_lifetime: has no effect, because the milter is disabled: " +
			"set listen, or set the lifetime in the program that signs")
	}
	if d := time.Duration(c.SignatureLifetime); d != 0 && d < minSignatureLifetime {
		return fmt.Errorf("signature_lifetime: %s is less than 1h, so even briefly delayed mail would fail DKIM: "+
			`use a value such as "7d"`, d)
	}
	_, err := c.parseNetworks()
	return err
}

// parseNetworks parses c.TrustedNetworks, whose entries are CIDR prefixes or single addresses.
func (c *Settings) parseNetworks() (prefixes []netip.Prefix, err error) {
	for _, text := range c.TrustedNetworks {
		network, err := netip.ParsePrefix(text)
		if ip, addrErr := netip.ParseAddr(text); addrErr == nil {
			network = netip.PrefixFrom(ip, ip.BitLen())
			err = nil
		}
		if err != nil {
			return nil, fmt.Errorf("trusted_networks: %q is neither an address, such as 192.0.2.30, nor a network", text)
		}
		if network.Bits() == 0 {
			return nil, fmt.Errorf("trusted_networks: %s is the whole Internet, so anyone's mail would be signed: "+
				"list only the addresses of your applications", text)
		}
		prefixes = append(prefixes, network)
	}
	return prefixes, nil
}
