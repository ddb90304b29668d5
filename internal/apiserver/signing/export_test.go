package signing

// Constants exported for the external tests.
const (
	FeedPath                = feedPath
	VendorKeyChangePeriod   = vendorKeyChangePeriod
	MinVendorKeyChangeLimit = minVendorKeyChangeLimit
	ScanEventDomains        = scanKindEventDomains
)
