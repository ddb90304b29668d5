module authd/examples

go 1.26.0

require authd v0.0.0

replace authd => ../
