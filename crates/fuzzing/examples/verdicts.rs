//! Verifies the chains of `interop/networks/certificates`. Each case on standard input follows its length in four bytes, lowest
//! first, and gets one line: `accepted`, or the refusal.

use std::io::{self, Read as _, Write as _};

use fuzzing::certificates::{Case, run};

fn main() -> io::Result<()> {
    let (mut input, mut output, mut length) = (io::stdin().lock(), io::stdout().lock(), [0; 4]);
    while input.read_exact(&mut length).is_ok() {
        let mut case = vec![0; u32::from_le_bytes(length) as usize];
        input.read_exact(&mut case)?;
        run(&case);
        writeln!(output, "{}", Case::new(&case).verify().err().as_deref().unwrap_or("accepted"))?;
    }
    Ok(())
}
