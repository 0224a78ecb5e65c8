"""The suite that runs Redis's benchmark specifications."""
