package archtest

import "flag"

// The reference pages are made from the OpenAPI documents, which "go generate ./..." writes first,
// because it visits the packages in alphabetical order.
//go:generate go test -tags integration -run ReferenceIsCurrent|ThirdPartyNotices -update

var update = flag.Bool("update", false, "regenerate THIRD_PARTY_NOTICES and the generated pages in docs/reference")
