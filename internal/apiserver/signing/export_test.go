package signing

// Constants exported for the external tests.
const (
	FeedPath          = feedPath
	KeyChangePeriod   = keyChangePeriod
	MinKeyChangeLimit = minKeyChangeLimit
	ScanEvent         = scanEvent
)
