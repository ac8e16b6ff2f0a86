/** Loaded into a node by --import: StoreCompactor's pieces do nothing. LevelDB's own compactions go on. */
import { ClassicLevel } from "classic-level";

ClassicLevel.prototype.compactRange = () => Promise.resolve();
