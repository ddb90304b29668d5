package zone

import "fmt"

// Catalog is the name of the zone that lists delegated zones for secondaries (RFC 9432). Nobody else asks for it.
const CatalogName Name = "\x07catalog\x05authd\x07invalid\x00"

const (
	// labelMembers is the name below which the catalog has its zones (RFC 9432 section 4.1).
	catalogMembersLabel = "zones"
	// catalogVersion is the version of the format (section 4.2.1).
	catalogVersion = "2"
	// noServer stands in the catalog's NS record, because nobody asks for it by name (section 4).
	catalogNameServer Name = "\x07invalid\x00"
)

// CatalogSOA is the catalog's SOA record.
func CatalogSOA(serial uint32) RRset {
	s := soaRecord{mname: catalogNameServer, rname: catalogNameServer, serial: serial}
	return RRset{Owner: CatalogName, Type: TypeSOA, TTL: TTLSOA, Data: [][]byte{s.appendData(nil)}}
}

// CatalogHead has the records of the catalog that are always there, without the SOA record.
func CatalogBaseRecords() []RRset {
	return []RRset{
		newNameRRset(CatalogName, TypeNS, TTLNS, []Name{catalogNameServer}),
		TextRRset(catalogChild("version"), TTLNS, catalogVersion),
	}
}

// CatalogMember is the record of one zone. If the label of a zone changes, secondaries copy it anew (section 5.4).
func CatalogMember(label string, apex Name) RRset {
	return newNameRRset(catalogChild(label, catalogMembersLabel), TypePTR, TTLNS, []Name{apex})
}

func catalogChild(labels ...string) Name {
	n, err := CatalogName.Child(labels...)
	if err != nil {
		panic(fmt.Sprintf("a name in the catalog: %v", err)) // the callers' labels are short
	}
	return n
}
