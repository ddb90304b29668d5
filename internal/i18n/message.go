package i18n

import (
	"embed"
	"slices"
	"strings"
	"sync"
)

//go:embed *.json
var builtinFiles embed.FS

// A Message is a translatable text, such as advice about a DNS record.
type Message struct {
	// Code identifies the template, such as "name-has-zone-twice". If it is empty, only Text is available.
	Code   string            `cbor:"1,keyasint,omitempty"`
	Values map[string]string `cbor:"2,keyasint,omitempty"`
	// Text is the English text, for readers that do not know the code.
	Text string `cbor:"3,keyasint,omitempty"`
}

// NewMessage returns a message with the given code. pairs alternates placeholder names and values.
func NewMessage(code string, pairs ...string) Message {
	m := Message{Code: code, Values: pairsToMap(pairs)}
	m.Text = English().Format(m)
	return m
}

// pairsToMap converts alternating names and values to a map. It returns nil if there are none.
func pairsToMap(pairs []string) (values map[string]string) {
	for i := 0; i+1 < len(pairs); i += 2 {
		if values == nil {
			values = map[string]string{}
		}
		values[pairs[i]] = pairs[i+1]
	}
	return values
}

// A Language holds the templates of one language.
type Language struct {
	// Tag is the BCP 47 language tag, such as "pt-BR".
	Tag       string
	templates map[string]string // keyed by code
}

// English returns the built-in English templates. The console uses them, and other languages fall
// back to them.
var English = sync.OnceValue(func() *Language {
	l, err := readLanguageFile(builtinFiles, "en.json")
	if err != nil {
		panic(err) // the file is embedded
	}
	return l
})

// FormatProblemAndRemedy returns the problem and the remedy of m in language l. The remedy is empty
// if the template has only one part. For an unknown code, the problem is m.Text.
func (l *Language) FormatProblemAndRemedy(m Message) (problem, remedy string) {
	template := l.Template(m.Code)
	if template == "" {
		return m.Text, ""
	}
	problem, remedy, _ = strings.Cut(template, "\n")
	return Expand(problem, m.Values), Expand(remedy, m.Values)
}

// Template returns the template for code, with its placeholders. It falls back to English, and
// returns "" for an unknown code.
func (l *Language) Template(code string) string {
	if text, ok := l.templates[code]; ok {
		return text
	}
	return English().templates[code]
}

// Text expands the template for code. pairs alternates placeholder names and values.
func (l *Language) Text(code string, pairs ...string) string {
	return Expand(l.Template(code), pairsToMap(pairs))
}

// Format returns the problem and the remedy of m on one line.
func (l *Language) Format(m Message) string {
	problem, remedy := l.FormatProblemAndRemedy(m)
	return strings.TrimSpace(problem + " " + remedy)
}

// Expand replaces the placeholders in template with values. It does not expand placeholders inside
// a value.
func Expand(template string, values map[string]string) string {
	pairs := make([]string, 0, 2*len(values))
	for name, text := range values {
		pairs = append(pairs, "{"+name+"}", text)
	}
	return strings.NewReplacer(pairs...).Replace(template)
}

// ProblemCode returns the code that a problem with the given message has in the API.
func ProblemCode(messageCode string) string { return strings.ReplaceAll(messageCode, "-", "_") }

// MessageCode is the inverse of [ProblemCode].
func MessageCode(problemCode string) string { return strings.ReplaceAll(problemCode, "_", "-") }

// deletionAdviceCodes lists the messages that ask customers to delete one of their own records.
var deletionAdviceCodes = [...]string{
	"key-duplicated", "ns-delegated-elsewhere", "ns-extra-nameservers", "conflict-bounce-mx",
	"conflict-other-records", "dmarc-multiple-records", "record-obsolete", "undo-how", "undo-dmarc",
	"key-testing", "stolen-key-published", "key-copy-obsolete",
	"bounce-copied", "tracking-copied", "fixed-conflict-bounce-mx", "fixed-conflict-other-records",
	"fixed-conflict-delegation", "fixed-conflict-delegation-mx",
}

// AdvisesDeletingRecord reports whether the message with the given code asks a customer to delete
// something. Such messages must not be shown for a domain that was never verified, because an
// attacker can add any name and send its owner to the setup page.
func AdvisesDeletingRecord(code string) bool { return slices.Contains(deletionAdviceCodes[:], code) }

// ReportsMissingPolicy reports whether the message with the given code says that receivers cannot
// follow a DMARC policy of the customer's.
func ReportsMissingPolicy(code string) bool {
	switch code {
	case "dmarc-missing", "dmarc-missing-with-reporting", "dmarc-multiple-records", "dmarc-malformed",
		"dmarc-alias-broken", "dmarc-name-has-zone-twice":
		return true
	}
	return false
}

// ReportsNameInUse reports whether the message with the given code says that the customer has other
// records at the name of a required CNAME record.
func ReportsNameInUse(code string) bool {
	switch code {
	case "name-in-use", "dmarc-exists", "conflict-bounce-mx", "conflict-other-records",
		"cname-required", "key-copied", "stolen-key-published":
		return true
	}
	return false
}
