package signing

// What the tests outside this package see of its inside.
const (
	FeedPath          = feedPath
	KeyChangePeriod   = keyChangePeriod
	MinKeyChangeLimit = minKeyChangeLimit
	ScanEvent         = scanEvent
)
