package zone

import (
	"fmt"

	"github.com/miekg/dns"
)

// Service parameter keys (RFC 9460, section 14.3.2).
const (
	svcMandatory = iota
	svcALPN
	svcNoDefaultALPN
	svcPort
	svcIPv4Hint
	svcECH
	svcIPv6Hint // the highest key that all supported secondaries know
)

// checkSVCB validates the RDATA of an SVCB or HTTPS record (RFC 9460, sections 2 and 7).
func checkSVCB(data []byte) error {
	rest := data[2+nameLength(data[2:]):]
	if bigEndian16(data) == 0 && len(rest) > 0 {
		return fmt.Errorf("priority 0 (AliasMode) does not allow parameters (RFC 9460 section 2.4.2): " +
			"use priority 1, or omit them")
	}
	values := make(map[int][]byte)
	for prevKey := -1; len(rest) > 0; {
		if len(rest) < 4 || len(rest) < 4+bigEndian16(rest[2:]) {
			return fmt.Errorf("a parameter is truncated (RFC 9460 section 2.2)")
		}
		key := bigEndian16(rest)
		size := bigEndian16(rest[2:])
		if key <= prevKey || key > svcIPv6Hint {
			return fmt.Errorf("%s is a duplicate or is not supported by all name servers: omit it", svcKeyName(key))
		}
		values[key] = rest[4 : 4+size]
		prevKey = key
		rest = rest[4+size:]
		if err := checkSvcParam(key, values[key]); err != nil {
			return err
		}
	}
	if _, ok := values[svcALPN]; !ok && values[svcNoDefaultALPN] != nil {
		return fmt.Errorf("no-default-alpn requires alpn (RFC 9460 section 7.1.1): add alpn, such as alpn=h2")
	}
	for list, prevKey := values[svcMandatory], 0; len(list) > 0; list = list[2:] {
		key := bigEndian16(list)
		if key <= prevKey {
			return fmt.Errorf("mandatory lists itself, or has duplicate or unordered keys (RFC 9460 section 8)")
		}
		if _, ok := values[key]; !ok {
			return fmt.Errorf("mandatory lists %s, which is missing (RFC 9460 section 8): "+
				"add it, or delete it from mandatory", svcKeyName(key))
		}
		prevKey = key
	}
	return nil
}

func svcKeyName(key int) string { return dns.SVCBKey(key).String() }

// checkSvcParam validates the value of a service parameter with a known key.
func checkSvcParam(key int, value []byte) error {
	ok, want := true, ""
	switch key {
	case svcMandatory:
		ok = len(value) > 0 && len(value)%2 == 0
		want = "at least one key (RFC 9460 section 8)"
	case svcALPN:
		off := 0
		for off < len(value) && value[off] > 0 {
			off += int(value[off]) + 1
		}
		ok = off == len(value) && off > 0
		want = "at least one protocol, such as alpn=h2 (RFC 9460 section 7.1.1)"
	case svcNoDefaultALPN:
		ok, want = len(value) == 0, "no value"
	case svcPort:
		ok = len(value) == 2
		want = "a number, such as port=443 (RFC 9460 section 7.2)"
	case svcIPv4Hint:
		ok = len(value) > 0 && len(value)%4 == 0
		want = "IPv4 addresses (RFC 9460 section 7.3)"
	case svcIPv6Hint:
		ok = len(value) > 0 && len(value)%16 == 0
		want = "IPv6 addresses (RFC 9460 section 7.3)"
	case svcECH:
		ok = len(value) > 2 && bigEndian16(value) == len(value)-2
		want = "the whole configuration list in base64 (RFC 9460 section 7.3)"
	}
	if !ok {
		return fmt.Errorf("%s needs %s", svcKeyName(key), want)
	}
	return nil
}
