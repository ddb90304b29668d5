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
	checkAccount(ctx context.Context) error
	// list reads a page of the domains that the vendor has. next is the place of the next page; empty: this was the last one.
	listDomains(ctx context.Context, cursor string) (page []listedDomain, next string, err error)
}

// keyVendor signs with authd's keys.
type keyVendor interface {
	vendor
	// read gets what the vendor has for a domain. k is the key that should sign. If the vendor has k and wants to be told when
	// to begin with it, read tells it.
	getDomain(ctx context.Context, domain string, k api.SigningKey) (remoteDomain, error)
	// create makes a domain known to the vendor, with a key. The vendor must remember that authd made it.
	createDomain(ctx context.Context, domain string, k api.SigningKey) error
	// install gives the vendor another key for a domain. It may have the key already.
	installKey(ctx context.Context, domain string, k api.SigningKey) error
	// bounce sets the host of the domain's bounce addresses.
	setBounceHost(ctx context.Context, domain, host string) error
}

// recordVendor signs with keys of its own, and says which records it wants in DNS.
type recordVendor interface {
	vendor
	// wants asks for the records of a domain. It changes nothing there.
	requiredRecords(ctx context.Context, domain string) (recordStatus, error)
	// add makes a domain known to the vendor. Only in a delegated one, authd publishes more than a key.
	addDomain(ctx context.Context, domain string, delegated bool) error
	// check has the vendor look for the records that it has not found yet.
	verifyRecords(ctx context.Context, domain string) (recordStatus, error)
}

// wantedByVendor is what a recordVendor says of a domain.
type recordStatus struct {
	records    []api.VendorRecord // one without a value is not needed any more
	isSigning  bool               // the vendor has found a key of the domain, and sends its mail
	unverified string             // the records that the vendor has not found yet; empty: none
}

// listedAtVendor is a domain in a vendor's list.
type listedDomain struct {
	name    string
	canSend bool // the vendor sends mail of the domain now
}

// atVendor is what a vendor has for a domain.
type remoteDomain struct {
	createdByAuthd   bool   // authd made it there
	createdBy        string // the name of the connector that made it; empty: the vendor does not say
	firstKeyChecksum string // the sum of the key with which it was made; empty: the vendor does not say
	selector         string // of the key; empty: the vendor does not say
	keyConfirmed     bool   // the vendor shows the key itself, and selector is only that of k if it is k
	usesVendorKey    bool   // the key is one that the vendor made
	isSigning        bool   // the vendor has found the key's record, and signs
	sendingLimited   bool   // the vendor signs, but does not send all mail of the domain yet
	gaveUp           bool   // the vendor does not look for the record any more
	dkimDisabled     bool   // somebody switched off the domain's signatures at the vendor
	bounceHost       string // the host of bounce addresses; empty: the vendor's own
	reason           string // why the domain does not sign, is limited, or has no bounce host of its own
}

var (
	errDomainNotFound = errors.New("the vendor does not know the domain")
	errDomainExists   = errors.New("the vendor has the domain already")
	// errRefused is for what the vendor refuses for this domain alone, or until an operator changes something.
	errRejected = errors.New("the vendor refuses it")
	// errBusy is for a call that came too early, because other programs call the vendor too.
	errRateLimited = errors.New("the vendor wants fewer calls")
)

// vendorKind is what authd has to know of a mail vendor.
type vendorSpec struct {
	open         func(*accountConfig) (vendor, error)
	callInterval time.Duration // how long to wait between two methods
	// oldSigns says that the old key signs until the vendor has found the record of the next one. Otherwise, the vendor sends
	// mail unsigned meanwhile.
	keepsSigningDuringSwitch bool
	// room is how many domains an account can have; 0: the vendor does not say.
	maxDomains int
	// noDots says that the vendor takes no selector with a dot.
	rejectsDottedSelectors bool
}

// vendors holds all mail vendors, by the names that pools and [[account]] sections use.
var vendorSpecs = map[string]vendorSpec{
	"ses":      sesSpec,
	"mailgun":  mailgunSpec,
	"postmark": postmarkSpec,
}
