package archtest

import "flag"

var update = flag.Bool("update", false, "regenerate THIRD_PARTY_NOTICES and the generated pages in docs/reference")
