package zone

import (
	"fmt"

	"authd/zone/dnsdata"
)

// CatalogName is the apex of the catalog zone, which lists the delegated zones for secondaries (RFC
// 9432). Only secondaries query it.
const CatalogName dnsdata.Name = "\x07catalog\x05authd\x07invalid\x00"

const (
	// catalogMembersLabel is the label below which the catalog lists its member zones (RFC 9432,
	// section 4.1).
	catalogMembersLabel = "zones"
	// catalogVersion is the schema version of the catalog (RFC 9432, section 4.2.1).
	catalogVersion = "2"
	// catalogNameServer is the placeholder in the catalog's NS and SOA records. A catalog is never
	// reached by delegation (RFC 9432, section 4).
	catalogNameServer dnsdata.Name = "\x07invalid\x00"
)

// CatalogSOA returns the SOA record of the catalog zone with the given serial.
func CatalogSOA(serial uint32) dnsdata.RRset {
	s := soaRecord{mname: catalogNameServer, rname: catalogNameServer, serial: serial}
	return s.rrset(CatalogName)
}

// CatalogBaseRecords returns the NS and version records that every version of the catalog zone
// contains.
func CatalogBaseRecords() []dnsdata.RRset {
	return []dnsdata.RRset{
		newNameRRset(CatalogName, dnsdata.TypeNS, TTLNS, []dnsdata.Name{catalogNameServer}),
		dnsdata.TextRRset(catalogChild("version"), TTLNS, catalogVersion),
	}
}

// CatalogMember returns the catalog record for the member zone at apex. If a zone's label changes,
// secondaries transfer it again from scratch (RFC 9432, section 5.4).
func CatalogMember(label string, apex dnsdata.Name) dnsdata.RRset {
	return newNameRRset(catalogChild(label, catalogMembersLabel), dnsdata.TypePTR, TTLNS, []dnsdata.Name{apex})
}

func catalogChild(labels ...string) dnsdata.Name {
	n, err := CatalogName.Child(labels...)
	if err != nil {
		panic(fmt.Sprintf("invalid catalog zone name: %v", err)) // callers only pass short labels
	}
	return n
}
