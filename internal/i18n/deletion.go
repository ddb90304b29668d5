package i18n

import "slices"

// deletionAdviceCodes lists the messages that ask customers to delete one of their own records.
var deletionAdviceCodes = [...]string{
	"key-old", "key-twice", "ns-others", "ns-beside", "taken-bounce-mail", "taken-other", "dmarc-several", "spf-full", "spf-long",
	"left-over", "delete", "undo-how", "undo-dmarc", "wildcard-taken",
}

// AdvisesDeletingRecord reports whether the message with the given code asks a customer to delete
// something. Such messages must not be shown for an unproven domain, because an attacker can claim
// any name and send its owner to the setup page.
func AdvisesDeletingRecord(code string) bool { return slices.Contains(deletionAdviceCodes[:], code) }
