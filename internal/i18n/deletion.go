package i18n

import "slices"

// deletionAdviceCodes lists the messages that ask customers to delete one of their own records.
var deletionAdviceCodes = [...]string{
	"key-duplicated", "ns-delegated-elsewhere", "ns-extra-nameservers", "conflict-bounce-mx", "conflict-other-records", "dmarc-multiple-records",
	"record-obsolete", "undo-how", "undo-dmarc", "key-testing", "stolen-key-published", "key-copy-obsolete",
}

// AdvisesDeletingRecord reports whether the message with the given code asks a customer to delete
// something. Such messages must not be shown for an unproven domain, because an attacker can claim
// any name and send its owner to the setup page.
func AdvisesDeletingRecord(code string) bool { return slices.Contains(deletionAdviceCodes[:], code) }

// ReportsNameInUse reports whether the message with the given code says that the customer has other
// records at the name of a required CNAME record.
func ReportsNameInUse(code string) bool {
	switch code {
	case "name-in-use", "dmarc-exists", "conflict-bounce-mx", "conflict-other-records",
		"key-copied", "stolen-key-published":
		return true
	}
	return false
}
