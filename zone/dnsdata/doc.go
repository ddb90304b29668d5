// Package dnsdata parses, checks and formats domain names and DNS records. It does no I/O, and
// knows nothing about zones or queries.
//
// A [Name] is a domain name in lower-case wire format, and an [RRset] holds the records of one name
// and [Type]. [ParseName] accepts any valid name. [ParseHostInput], [ParseOwner], [ParseRRset] and
// [CheckDMARCPolicy] are for text from users: they also reject common mistakes, and their errors
// suggest a correction.
//
// Read [authd/zone] next, which serves the records, and uses the functions on wire format.
package dnsdata
