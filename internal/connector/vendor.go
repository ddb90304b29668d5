package connector

import (
	"context"
	"errors"
	"time"

	"authd/api"
)

// vendor is an account at a mail vendor. It is a keyVendor or a recordVendor. Each method does one thing there, and decides
// nothing: vendorQueue says when to call what. For another vendor, write a file with another of these and its vendorKind, and add that
// to vendors. No other code of the connector knows vendors by name.
//
// Errors are errUnknown, errExists or errRefused if they are about the domain, and an accountError if they are about the whole
// account. With errBusy, the vendor wants fewer calls. After all others, nobody knows whether the vendor got the call.
type vendor interface {
	// account asks how the account stands. A problem is an accountError.
	account(ctx context.Context) error
	// list reads a page of the domains that the vendor has. next is the place of the next page; empty: this was the last one.
	list(ctx context.Context, from string) (page []listedAtVendor, next string, err error)
}

// keyVendor signs with authd's keys.
type keyVendor interface {
	vendor
	// read gets what the vendor has for a domain. k is the key that should sign. If the vendor has k and wants to be told when
	// to begin with it, read tells it.
	read(ctx context.Context, domain string, k api.SigningKey) (atVendor, error)
	// create makes a domain known to the vendor, with a key. The vendor must remember that authd made it.
	create(ctx context.Context, domain string, k api.SigningKey) error
	// install gives the vendor another key for a domain. It may have the key already.
	install(ctx context.Context, domain string, k api.SigningKey) error
	// bounce sets the host of the domain's bounce addresses.
	bounce(ctx context.Context, domain, host string) error
}

// recordVendor signs with keys of its own, and says which records it wants in DNS.
type recordVendor interface {
	vendor
	// wants asks for the records of a domain. It changes nothing there.
	wants(ctx context.Context, domain string) (wantedByVendor, error)
	// add makes a domain known to the vendor. Only in a delegated one, authd publishes more than a key.
	add(ctx context.Context, domain string, delegated bool) error
	// check has the vendor look for the records that it has not found yet.
	check(ctx context.Context, domain string) (wantedByVendor, error)
}

// wantedByVendor is what a recordVendor says of a domain.
type wantedByVendor struct {
	records []api.VendorRecord // one without a value is not needed any more
	signs   bool               // the vendor has found a key of the domain, and sends its mail
	missing string             // the records that the vendor has not found yet; empty: none
}

// listedAtVendor is a domain in a vendor's list.
type listedAtVendor struct {
	name  string
	sends bool // the vendor sends mail of the domain now
}

// atVendor is what a vendor has for a domain.
type atVendor struct {
	ours      bool   // authd made it there
	connector string // the name of the connector that made it; empty: the vendor does not say
	first     string // the sum of the key with which it was made; empty: the vendor does not say
	selector  string // of the key; empty: the vendor does not say
	exact     bool   // the vendor shows the key itself, and selector is only that of k if it is k
	own       bool   // the key is one that the vendor made
	signs     bool   // the vendor has found the key's record, and signs
	limited   bool   // the vendor signs, but does not send all mail of the domain yet
	failed    bool   // the vendor does not look for the record any more
	off       bool   // somebody switched off the domain's signatures at the vendor
	bounce    string // the host of bounce addresses; empty: the vendor's own
	reason    string // why the domain does not sign, is limited, or has no bounce host of its own
}

var (
	errUnknown = errors.New("the vendor does not know the domain")
	errExists  = errors.New("the vendor has the domain already")
	// errRefused is for what the vendor refuses for this domain alone, or until an operator changes something.
	errRefused = errors.New("the vendor refuses it")
	// errBusy is for a call that came too early, because other programs call the vendor too.
	errBusy = errors.New("the vendor wants fewer calls")
)

// vendorKind is what authd has to know of a mail vendor.
type vendorKind struct {
	open func(*accountConfig) (vendor, error)
	pace time.Duration // how long to wait between two methods
	// oldSigns says that the old key signs until the vendor has found the record of the next one. Otherwise, the vendor sends
	// mail unsigned meanwhile.
	oldSigns bool
	// room is how many domains an account can have; 0: the vendor does not say.
	room int
	// noDots says that the vendor takes no selector with a dot.
	noDots bool
}

// vendors holds all mail vendors, by the names that pools and [[account]] sections use.
var vendors = map[string]vendorKind{
	"ses":      sesKind,
	"mailgun":  mailgunKind,
	"postmark": postmarkKind,
}
