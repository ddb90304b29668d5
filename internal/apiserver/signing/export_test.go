package signing

// Constants exported for the external tests.
const (
	FeedPath = feedPath
)
