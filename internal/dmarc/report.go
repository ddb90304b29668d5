// Package dmarc reads DMARC aggregate reports: what receivers saw of a domain's mail, with which DKIM keys.
//
// Receivers send reports by mail, in whatever form their programs have. [AskKeys] and [Prove] say whether a message is from whom it says, and
// [Read] finds the report in it. What can be read without doubt is read, and the rest is refused: a sum of half a report would be false. Anybody can send a report, so each step has a bound.
//
//   - proof.go says who sent a message.
//   - unpack.go finds the file in a message, and unpacks it.
//   - tags.go and parse.go read the XML.
//   - testdata has reports as receivers write them, each with what is read from it.
//
// The package stores nothing, and does not know which domains and keys are the platform's.
package dmarc

import (
	"context"
	"errors"

	"authd/api"
)

// maxRows bounds the rows of one report. The largest that are known have some 20,000.
const maxRows = 50_000

// MaxText is the longest report that is read, in bytes after unpacking.
const MaxReportSize = 32 << 20

// LookupTXT asks DNS for the TXT records of a name, as [net.Resolver.LookupTXT] does.
type LookupTXT func(ctx context.Context, name string) ([]string, error)

// errNoReport is about something else than a report, such as the text of a message.
var errNotReport = errors.New("this is no DMARC aggregate report")

// Read reads the report in a message of a sender who is proven, if it has no more than so many bytes after unpacking. Don't read those of
// others: a stranger's few bytes may be packed so that they take a thousand times as much memory.
func ReadReport(sender api.ReportSender, raw []byte, maxSize int) (api.DMARCReport, error) {
	return (&extractor{sender: sender, maxSize: maxSize}).readMessage(raw, 0)
}
