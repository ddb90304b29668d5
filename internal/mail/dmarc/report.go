// Package dmarc parses DMARC aggregate reports (RFC 9990), in which Mail Receivers list the mail
// that they received from a domain and the DKIM keys that signed it.
//
// Reports arrive by mail in many formats. [PrefetchKeys] and [Authenticate] verify the sender of a
// message, and [ReadReports] extracts and parses the reports in it. The parser accepts whatever it
// can interpret unambiguously and rejects the rest, because the totals of a partial report would be
// wrong. Anyone can send a report, so every step is bounded.
//
// The package stores nothing, and does not know which domains and keys belong to the platform. The
// files in testdata/receivers show the reports of real receivers and how they are parsed.
package dmarc

import (
	"context"
	"errors"

	"authd/api"
)

// maxRowsPerMessage limits the rows of one message. The largest known reports have about 20,000.
const maxRowsPerMessage = 50_000

// MaxReportSize is the size of the largest report that should be parsed, in bytes after
// decompression.
const MaxReportSize = 32 << 20

// A LookupTXT function returns the TXT records of a name, like [net.Resolver.LookupTXT].
type LookupTXT func(ctx context.Context, name string) ([]string, error)

// errNotReport means that the content is something other than a report, such as the text of a
// message.
var errNotReport = errors.New("not a DMARC aggregate report")

// errMalformedRows means that a report was read without some of its rows.
var errMalformedRows = errors.New("rows skipped for an invalid address or count")

// ReadReports extracts and parses all reports in the message raw, and attributes them to sender.
// It also returns a reason for each piece of content that it could not read, other than a cover
// note. At least one of the results is not empty.
//
// It reads at most maxSize bytes after decompression. Call it only for an authenticated sender,
// because a small compressed file can expand to a thousand times its size.
func ReadReports(sender api.DMARCReportSender, raw []byte, maxSize int) (reports []api.DMARCReport, rejected []error) {
	e := &reportExtractor{maxSize: maxSize}
	e.reject(e.readMessage(raw, 0))
	if len(e.reports)+len(e.rejected) == 0 {
		e.reject(errNotReport)
	}
	for i := range e.reports {
		e.reports[i].Sender = sender
	}
	return e.reports, e.rejected
}
