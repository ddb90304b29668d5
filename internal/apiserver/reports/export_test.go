package reports

// What the tests outside this package see of its inside.
const TextMessage = textMessage

var ReportedDomains = reportedDomains
