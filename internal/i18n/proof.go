package i18n

import "slices"

// deleting are the sentences that ask a customer to delete something of their own.
var deletionCodes = [...]string{
	"key-old", "key-twice", "ns-others", "ns-beside", "taken-bounce-mail", "taken-other", "dmarc-several", "spf-full", "spf-long",
	"left-over", "delete", "undo-how", "undo-dmarc", "wildcard-taken",
}

// Deletes says whether a sentence asks a customer to delete something. Anybody can have an account, claim any name, and send its owner to
// a set-up page. So nobody reads such a sentence before the domain was proven.
func AdvisesDeletingRecord(code string) bool { return slices.Contains(deletionCodes[:], code) }
