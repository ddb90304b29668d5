// Declarations for the parts of Node.js that the example programs use.
declare const process: { argv: string[]; env: Record<string, string | undefined> };
